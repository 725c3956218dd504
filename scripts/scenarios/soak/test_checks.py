"""Each check reports the history that violates its rule, and accepts the nearest legal one.

PYTHONPATH=scripts .venv/bin/python -m unittest scenarios.soak.test_checks
"""

import io
import unittest
from dataclasses import replace

from .audit import (
    LOSS_TIMEOUT,
    SETTLE_TIME,
    Address,
    Audit,
    Crash,
    Delivery,
    Event,
    Fate,
    Message,
)
from .cluster import new_secret
from .journal import Journal, Rule
from .logs import check_log
from .resources import MEMORY, Resources

TTL = 60
ADDRESS = Address("acme", "out", generation=1)


def message_of(event: Event) -> Message:
    return Message(ADDRESS, event.id, event.id, event.tenant, event.body, event.sent_at)


class Checks(unittest.TestCase):
    def setUp(self) -> None:
        self.now = 0.0
        self.journal = Journal("test")
        self.audit = Audit(self.journal, TTL, lambda: self.now)

    def accept(self, key: str = "", fate: Fate = Fate.DELIVERED) -> Event:
        deliveries = {ADDRESS.sink: Delivery(ADDRESS)}
        event = Event("acme", "shop", deliveries, ordering_key=key, fate=fate)
        self.audit.record_send(event)
        self.audit.record_receipt(event, event.id)
        return event

    def expect(self, *rules: Rule) -> None:
        """Asserts the violations since the previous call."""
        self.assertEqual(list(self.journal.violations.elements()), list(rules))
        self.journal.violations.clear()

    def test_a_hook_must_arrive_or_be_listed_as_dead(self) -> None:
        self.audit.record_arrival(message_of(self.accept()))
        poison = self.accept(fate=Fate.POISON)
        self.audit.record_dead_letter(poison.dedupe_key, ADDRESS.sink, "rejected")
        self.accept()
        self.accept(fate=Fate.POISON)
        self.audit.sweep()
        self.expect()
        self.now += LOSS_TIMEOUT + 1
        self.audit.sweep()
        self.expect(Rule.CONSERVATION, Rule.CONSERVATION)

    def test_a_healthy_hook_must_not_be_dead_lettered(self) -> None:
        self.audit.record_dead_letter(self.accept().dedupe_key, ADDRESS.sink, "NoRoute")
        self.expect(Rule.CONSERVATION)

    def test_a_message_must_match_its_event(self) -> None:
        good = message_of(self.accept())
        for message, rules in [
            (replace(good, body=good.body[:-1]), [Rule.INTEGRITY]),
            (replace(good, tenant="globex"), [Rule.INTEGRITY]),
            (replace(good, event_id="unknown"), [Rule.INTEGRITY]),
            (replace(good, address=Address("globex", "out", 1)), [Rule.DESTINATION]),
            (replace(good, address=Address("acme", "other", 1)), [Rule.DESTINATION]),
            (replace(good, address=Address("acme", "out", 0)), [Rule.DESTINATION]),
            (replace(good, address=Address("acme", "out", 2)), []),
        ]:
            self.audit.record_arrival(message)
            self.expect(*rules)

    def test_only_other_keys_may_overtake(self) -> None:
        self.accept("a")
        self.audit.record_arrival(message_of(self.accept("b")))
        self.expect()
        self.audit.record_arrival(message_of(self.accept("a")))
        self.expect(Rule.ORDER)

    def test_a_lost_response_explains_one_repetition(self) -> None:
        message = message_of(self.accept())
        self.audit.record_arrival(message, loses_response=True)
        self.audit.record_arrival(message)
        self.expect()
        self.audit.record_arrival(message)
        self.expect(Rule.ONCE)

    def test_a_crash_explains_one_repetition_of_a_recent_arrival(self) -> None:
        old, recent = message_of(self.accept()), message_of(self.accept())
        self.audit.record_arrival(old)
        self.now += SETTLE_TIME + 1
        self.audit.record_arrival(recent)
        self.audit.crashes.append(Crash(self.now, self.now))
        self.audit.record_arrival(recent)
        self.expect()
        self.audit.record_arrival(recent)
        self.audit.record_arrival(old)
        self.expect(Rule.ONCE, Rule.ONCE)
        self.now += SETTLE_TIME
        later = message_of(self.accept())
        self.audit.record_arrival(later)
        self.audit.record_arrival(later)
        self.expect(Rule.ONCE)

    def test_a_redelivery_gets_the_first_id_within_the_ttl(self) -> None:
        event = self.accept()
        self.audit.record_receipt(event, event.id)
        self.expect()
        self.audit.record_receipt(event, "another")
        self.expect(Rule.DEDUPLICATION)
        self.now += TTL
        self.audit.record_receipt(event, "another")
        self.expect()

    def test_a_leak_is_growth_but_warming_up_and_spikes_are_not(self) -> None:
        for values, rules in [
            ([50 + step // 4 for step in range(100)], [Rule.RESOURCES]),
            ([min(4 * step, 100) for step in range(100)], []),
            ([50] * 95 + [500] * 5, []),
        ]:
            resources = Resources(io.StringIO())
            resources.is_steady = True
            for value in values:
                resources.record("node", MEMORY, value)
            resources.report(self.journal, is_judged=True)
            self.expect(*rules)

    def test_logs_must_hold_no_panic_payload_or_secret(self) -> None:
        payload = self.accept().body.decode()
        lines = ["ready", "thread 'main' panicked at", payload, new_secret()]
        check_log(self.journal, "node.log", lines)
        self.expect(Rule.LOGS, Rule.LOGS, Rule.LOGS)
