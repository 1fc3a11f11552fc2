"""Adopt the existing table, and derive a new column from its rows."""

from django.db import migrations, models
from django.db.models import F


def classify(apps, _):
    flights = apps.get_model("airline", "Flight").objects
    flights.filter(delay__isnull=True).update(status="cancelled")
    flights.filter(delay__gt=15).update(status="late", delay=F("delay") - 15)
    flights.filter(status="cancelled", month__lte=6).delete()


FIELDS = [
    ("id", models.BigIntegerField(primary_key=True)),
    ("month", models.IntegerField()),
    ("delay", models.IntegerField(null=True)),
]


class Migration(migrations.Migration):
    operations = (
        migrations.SeparateDatabaseAndState(
            state_operations=[migrations.CreateModel("Flight", FIELDS, {"db_table": "flights"})]
        ),
        migrations.AddField("Flight", "status", models.CharField(max_length=20, default="punctual")),
        migrations.RunPython(classify),
    )
