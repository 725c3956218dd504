// Reads requests as JSON from standard input, and prints whether each provider's SDK accepts them.
import { json } from "node:stream/consumers";
import { isDeepStrictEqual } from "node:util";
import { LinearWebhookClient } from "@linear/sdk/webhooks";
import { verify } from "@octokit/webhooks-methods";
import "@shopify/shopify-api/adapters/web-api";
import { LogSeverity, shopifyApi } from "@shopify/shopify-api";
import { AwsLambdaReceiver } from "@zoom/rivet/chatbot";

// Zoom's SDK logs every request to standard output.
console.debug = () => {};

const sdks = {
  github({ key, body, headers }) {
    return verify(key, body, headers["x-hub-signature-256"]);
  },

  linear({ key, body, headers }) {
    try {
      return new LinearWebhookClient(key).verify(Buffer.from(body), headers["linear-signature"]);
    } catch (error) {
      if (error.message === "Invalid webhook signature") return false;
      throw error;
    }
  },

  async shopify({ key, url, body, headers }) {
    const { webhooks } = shopifyApi({
      apiKey: "demo",
      apiSecretKey: key,
      apiVersion: "2026-01",
      hostName: new URL(url).host,
      logger: { level: LogSeverity.Error },
    });
    const rawRequest = new Request(url, { method: "POST", headers });
    return (await webhooks.validate({ rawBody: body, rawRequest })).valid;
  },

  async zoom({ key, body, headers, handshake_response: expected }) {
    const receive = new AwsLambdaReceiver({ webhooksSecretToken: key }).start();
    const response = await receive({ body, headers }, {});
    if (response.statusCode !== 200) return false;
    return !expected || isDeepStrictEqual(JSON.parse(response.body), JSON.parse(expected));
  },
};

const verdicts = [];
for (const request of await json(process.stdin)) {
  Date.now = () => request.sent_at_ms;
  verdicts.push(await sdks[request.provider](request));
}
console.log(JSON.stringify(verdicts));
