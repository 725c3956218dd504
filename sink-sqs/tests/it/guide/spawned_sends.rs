//! The guide's spawned sends.

use sink_sqs::HostServices;

use crate::consuming::Consuming;

include!("programs/send_all.rs");

#[tokio::test]
async fn every_valid_message_is_stored_when_the_program_returns() {
    for (first, is_ok, stored) in [("valid", true, 101), ("\0", false, 100)] {
        let sqs = Consuming::standard().await;
        let queue = SqsQueue::new(sqs.queue(), &HostServices::new()).unwrap();
        let bodies = [first].into_iter().chain(["order"; 100]);

        let result = send_all(&queue, bodies.map(Outgoing::text).collect()).await;

        assert_eq!((result.is_ok(), sqs.stored().len()), (is_ok, stored));
    }
}
