"""What `manage.py test` runs, in a database that it creates."""

from django.db import IntegrityError, connection, transaction
from django.test import TestCase, TransactionTestCase

from .models import Customer, Order


class RolledBack(TestCase):
    @classmethod
    def setUpTestData(cls):
        cls.customer = Customer.objects.create(name="a", email="a@example.org")

    def test_first(self):
        self.customer.order_set.create()
        assert Order.objects.count() == Customer.objects.count() == 1

    test_second = test_first

    def test_deferred_key(self):
        with self.assertRaisesMessage(IntegrityError, "foreign key"), transaction.atomic():
            Order.objects.create(customer_id=-1)
            connection.check_constraints()


class Flushed(TransactionTestCase):
    reset_sequences = True

    def test_first(self):
        assert Customer.objects.create(name="a", email="a@example.org").pk == 1

    test_second = test_first
