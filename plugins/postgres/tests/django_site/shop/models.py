from django.contrib.postgres.fields import ArrayField
from django.contrib.postgres.functions import RandomUUID
from django.contrib.postgres.indexes import BrinIndex, GinIndex
from django.db import models
from django.db.models import F, Q
from django.db.models.functions import Lower, Now


class Tag(models.Model):
    slug = models.SlugField(primary_key=True)


class Customer(models.Model):
    name = models.CharField(max_length=40, db_index=True, db_comment="As on the invoice")
    email = models.EmailField()
    address = models.GenericIPAddressField(null=True, blank=True)
    referrer = models.ForeignKey("self", models.SET_NULL, null=True, blank=True)

    class Meta:
        db_table_comment = "Buyers"
        constraints = (models.UniqueConstraint(Lower("email"), name="one_email"),)


class Company(Customer):
    number = models.PositiveBigIntegerField(unique=True)


class Order(models.Model):
    customer = models.ForeignKey(Customer, models.CASCADE)
    tags = models.ManyToManyField(Tag)
    token = models.UUIDField(db_default=RandomUUID(), unique=True)
    placed = models.DateTimeField(db_default=Now())
    due = models.DateField(null=True)
    slot = models.TimeField(null=True)
    transit = models.DurationField(null=True)
    quantity = models.PositiveSmallIntegerField(db_default=1)
    price = models.DecimalField(max_digits=8, decimal_places=2, default=1)
    total = models.GeneratedField(
        expression=F("price") * F("quantity"),
        output_field=models.DecimalField(max_digits=12, decimal_places=2),
        db_persist=True,
    )
    weight = models.FloatField(null=True)
    is_paid = models.BooleanField(default=True)
    note = models.TextField(blank=True)
    options = models.JSONField(default=dict)
    sizes = ArrayField(models.CharField(max_length=3), default=list)
    signature = models.BinaryField(null=True)

    class Meta:
        constraints = (
            models.CheckConstraint(condition=Q(price__gt=0), name="positive_price"),
            models.UniqueConstraint(fields=["customer"], condition=Q(is_paid=False), name="one_unpaid"),
        )
        indexes = (
            models.Index(fields=["-placed", "due"], include=["price"], name="by_time"),
            models.Index(Lower("note"), condition=Q(is_paid=True), name="by_note"),
            GinIndex(fields=["options"], name="by_options"),
            BrinIndex(fields=["due"], name="by_due"),
        )


class Line(models.Model):
    pk = models.CompositePrimaryKey("order", "number")
    order = models.ForeignKey(Order, models.CASCADE)
    number = models.IntegerField()
    discount = models.DecimalField(max_digits=3, decimal_places=1, default=0)
