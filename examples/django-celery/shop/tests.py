from django.core import mail
from django.test import TestCase
from relay.django.testing import OutboxAssertions, run_task

from shop.models import Order
from shop.orders import place_order
from shop.tasks import send_receipt


class OrderTests(OutboxAssertions, TestCase):
    def test_paid_order_gets_a_receipt(self):
        place_order("a@example.com")
        self.assertEnqueued(send_receipt, args=[Order.objects.get().id])
        self.outbox.drain(run_task)
        self.assertEqual(mail.outbox[0].to, ["a@example.com"])

    def test_unpaid_order_gets_none(self):
        place_order("a@example.com", paid=False)
        self.assertNotEnqueued(send_receipt)
