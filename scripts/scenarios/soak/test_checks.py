"""Each check reports the history that violates its rule, and accepts the nearest legal one.

scripts/python.sh -m unittest scenarios.soak.test_checks
"""

import asyncio
import io
import unittest
from dataclasses import replace

from ..harness.checks import STALL_TIMEOUT, ScenarioError
from ..harness.journal import Journal, Rule
from ..harness.ledger import (
    LOSS_TIMEOUT,
    SETTLE_TIME,
    Address,
    Crash,
    Delivery,
    Fate,
    Hook,
    Ledger,
    Message,
)
from .cluster import BILLING, OWN, QUEUES, SLOTS, new_secret
from .databases import Rows
from .faults import judge_delays, judge_slots, require_retries
from .ingest import RECONNECT_TIME, Ingest
from .logs import check_log
from .plan import Plan
from .provider import invoice_hook, new_hook
from .resources import MEMORY, Resources
from .retention import SWEEP_TIME, compare_rows

TTL = 60
ADDRESS = Address("acme", "out", generation=1)


def message_of(hook: Hook) -> Message:
    return Message(
        ADDRESS, hook.event_id, hook.event_id, hook.tenant, hook.body, hook.sent_at
    )


class Checks(unittest.TestCase):
    def setUp(self) -> None:
        self.now = 0.0
        self.journal = Journal("test")
        self.ledger = Ledger(self.journal, TTL, lambda: self.now)

    def accept(self, key: int | None = None, fate: Fate = Fate.DELIVERED) -> Hook:
        hook = new_hook("acme", "shop", ADDRESS.sink, key=key)
        hook.deliveries[ADDRESS.sink].generation = ADDRESS.generation
        hook.fate = fate
        self.ledger.record_send(hook)
        self.ledger.record_receipt(hook, hook.event_id)
        return hook

    def expect(self, *rules: Rule) -> None:
        """Asserts the violations since the previous call."""
        self.assertEqual(list(self.journal.violations.elements()), list(rules))
        self.journal.violations.clear()

    def test_a_hook_must_arrive_or_be_listed_as_dead(self) -> None:
        self.ledger.record_arrival(message_of(self.accept()))
        poison = self.accept(fate=Fate.POISON)
        self.ledger.record_dead_letter(poison.dedupe_key, ADDRESS.sink, "rejected")
        self.accept()
        self.accept(fate=Fate.POISON)
        self.ledger.sweep()
        self.expect()
        self.now += LOSS_TIMEOUT + 1
        self.ledger.sweep()
        self.expect(Rule.CONSERVATION, Rule.CONSERVATION)

    def test_verification_fails_on_a_missing_hook_or_a_violation(self) -> None:
        message = message_of(self.accept())

        async def verify_until_stalled() -> None:
            verification = asyncio.create_task(self.ledger.verify())
            await asyncio.sleep(0)
            self.now += STALL_TIMEOUT
            await verification

        with self.assertRaisesRegex(ScenarioError, "did not arrive"):
            asyncio.run(verify_until_stalled())
        self.ledger.record_arrival(message)
        asyncio.run(self.ledger.verify())
        self.ledger.record_arrival(message)
        with self.assertRaisesRegex(ScenarioError, "1 of once"):
            asyncio.run(self.ledger.verify())

    def test_a_healthy_hook_must_not_be_dead_lettered(self) -> None:
        self.ledger.record_dead_letter(
            self.accept().dedupe_key, ADDRESS.sink, "NoRoute"
        )
        self.expect(Rule.CONSERVATION)

    def test_a_message_must_match_its_hook(self) -> None:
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
            self.ledger.record_arrival(message)
            self.expect(*rules)

    def test_only_other_keys_may_overtake(self) -> None:
        self.accept(1)
        self.ledger.record_arrival(message_of(self.accept(2)))
        self.expect()
        self.ledger.record_arrival(message_of(self.accept(1)))
        self.expect(Rule.ORDER)

    def test_a_lost_response_explains_one_repetition(self) -> None:
        message = message_of(self.accept())
        self.ledger.record_arrival(message, loses_response=True)
        self.ledger.record_arrival(message)
        self.expect()
        self.ledger.record_arrival(message)
        self.expect(Rule.ONCE)

    def test_a_crash_explains_one_repetition_of_a_recent_arrival(self) -> None:
        old, recent = message_of(self.accept()), message_of(self.accept())
        self.ledger.record_arrival(old)
        self.now += SETTLE_TIME + 1
        self.ledger.record_arrival(recent)
        self.ledger.crashes.append(Crash(self.now, self.now))
        self.ledger.record_arrival(recent)
        self.expect()
        self.ledger.record_arrival(recent)
        self.ledger.record_arrival(old)
        self.expect(Rule.ONCE, Rule.ONCE)
        self.now += SETTLE_TIME
        later = message_of(self.accept())
        self.ledger.record_arrival(later)
        self.ledger.record_arrival(later)
        self.expect(Rule.ONCE)

    def test_a_timeout_explains_one_repetition_once_it_has_passed(self) -> None:
        early, late, patient = self.accept(), self.accept(), self.accept()
        for hook in (early, late):
            hook.deliveries[ADDRESS.sink].timeout = 2
        for hook in (early, late, patient):
            self.ledger.record_arrival(message_of(hook))
        for self.now, hook, rules in [
            (1.9, early, [Rule.ONCE]),
            (2.1, late, []),
            (2.2, late, [Rule.ONCE]),
            (60, patient, [Rule.ONCE]),
        ]:
            self.ledger.record_arrival(message_of(hook))
            self.expect(*rules)

    def test_an_attempt_without_a_response_must_be_repeated(self) -> None:
        for arrivals, rules in [([0.0, 2.0], []), ([0.0], [Rule.RECOVERY])]:
            hook = Hook("acme", "shop", {OWN: Delivery(arrivals=arrivals)})
            asyncio.run(require_retries(self.journal, [hook], timeout=0.3))
            self.expect(*rules)

    def test_a_slow_tenant_must_leave_a_slot_on_each_node(self) -> None:
        judge_slots(self.journal, 3 * SLOTS - 3, nodes=3)
        self.expect()
        judge_slots(self.journal, 3 * SLOTS - 2, nodes=3)
        self.expect(Rule.CONTAINMENT)

    def test_a_slow_tenant_must_not_delay_most_other_hooks(self) -> None:
        cases: list[tuple[list[list[float]], bool, list[Rule]]] = [
            ([[0.1], [0.1], [60]], True, []),
            ([[0.1], [6], []], True, [Rule.CONTAINMENT]),
            ([[0.1], [6], []], False, []),
        ]
        for arrivals, is_judged, rules in cases:
            hooks = [invoice_hook("acme") for _ in arrivals]
            for hook, times in zip(hooks, arrivals, strict=True):
                hook.accepted_at = 0
                hook.deliveries[QUEUES].arrivals = [0.1]
                hook.deliveries[BILLING].arrivals = times
            judge_delays(self.journal, hooks, 5, is_judged)
            self.expect(*rules)

    def test_ingest_may_fail_only_around_a_crash_or_in_a_short_run(self) -> None:
        crashes: list[Crash] = []
        Ingest(self.journal, crashes, is_judged=False).record_failure(0, "503")
        self.expect()
        ingest = Ingest(self.journal, crashes, is_judged=True)
        ingest.record_failure(0, "503")
        self.expect(Rule.AVAILABILITY)
        crashes.append(Crash(10))
        ingest.record_failure(9, "reset")
        crashes[0].ended_at = 12
        ingest.record_failure(12 + RECONNECT_TIME, "503")
        self.expect()
        ingest.record_failure(13 + RECONNECT_TIME, "503")
        self.expect(Rule.AVAILABILITY)

    def test_a_long_run_must_accept_half_of_the_planned_hooks(self) -> None:
        for accepted, is_judged, rules in [
            (50, True, []),
            (49, True, [Rule.TRAFFIC]),
            (49, False, []),
        ]:
            Ingest(self.journal, [], is_judged).report(accepted, planned=100)
            self.expect(*rules)

    def test_expired_rows_must_be_deleted(self) -> None:
        plan = Plan(3600)
        # Never more than four keys are live.
        for self.now in (0, 0, 0, 0, 1000, 1000, 1000, 1000):
            self.accept()
        no_hooks = self.now + plan.keep + SWEEP_TIME
        no_keys = self.now + plan.dedupe_ttl + SWEEP_TIME
        for now, rows, verdicts in [
            (self.now, Rows(4, 4), [True, True]),
            (self.now, Rows(5, 5), [False, False]),
            (no_hooks, Rows(1, 4), [False, True]),
            (no_keys, Rows(0, 1, 5), [True, False, True]),
            (no_keys, Rows(0, 0, 8), [True, True, False]),
        ]:
            findings = compare_rows(rows, self.ledger, plan, now)
            self.assertEqual([is_met for is_met, _ in findings], verdicts)

    def test_a_redelivery_gets_the_first_id_within_the_ttl(self) -> None:
        hook = self.accept()
        self.ledger.record_receipt(hook, hook.event_id)
        self.expect()
        self.ledger.record_receipt(hook, "another")
        self.expect(Rule.DEDUPLICATION)
        self.now += TTL
        self.ledger.record_receipt(hook, "another")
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
