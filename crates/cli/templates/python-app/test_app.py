import unittest
from unittest import mock

import hearth
import jobs
import web
from approval import approval

EXPENSE = {"id": "A-17", "cents": 2900}


class AppTest(unittest.TestCase):
    def test_expense_queues_receipt_and_approval(self) -> None:
        with hearth.fake() as calls:
            web.submit(web.Expense("A-17", 2900))
        self.assertEqual(calls, [hearth.Call("enqueue", name, EXPENSE, key="A-17") for name in ("receipt", "approval")])

    def test_decision_completes_callback(self) -> None:
        with hearth.fake() as calls:
            web.decide("A-17", web.Decision(approved=True))
        self.assertEqual(calls, [hearth.Call("complete_callback", "approval", "approved", key="A-17", callback="decision")])

    def test_receipt_needs_positive_amount(self) -> None:
        self.assertEqual(jobs.receipt(EXPENSE, hearth.Context(attempt=1)), "receipt-A-17")
        with self.assertRaises(hearth.PermanentError):
            jobs.receipt({**EXPENSE, "cents": 0}, hearth.Context(attempt=1))

    def test_only_approved_expense_is_paid(self) -> None:
        for decision, result, steps in [("approved", "paid", 1), ("rejected", "rejected", 0)]:
            context = mock.Mock()
            context.create_callback.return_value.result.return_value = decision
            self.assertEqual((approval(EXPENSE, context), context.step.call_count), (result, steps))
