import os

from django.db import migrations as m
from django.db import models
from django.db.models.functions import Length, Lower


def backfill(apps, editor):
    apps.get_model("library", "Book").objects.update(slug=Lower("title"))
    editor.execute("SET CONSTRAINTS ALL IMMEDIATE")


def fail_on_request(_, editor):
    if "FAIL_MIGRATION" in os.environ:
        editor.execute("SELECT 1 / 0")


class Migration(m.Migration):
    dependencies = (("library", "0001_create"),)
    operations = (
        m.AddField("Book", "slug", models.CharField(max_length=20, null=True)),
        m.RunPython(backfill, m.RunPython.noop),
        m.AlterField("Book", "slug", models.CharField(max_length=30, unique=True, db_comment="In URLs")),
        m.AlterField("Book", "year", models.PositiveIntegerField(default=0)),
        m.AddField("Book", "copies", models.IntegerField(db_default=2)),
        m.AddField(
            "Book", "editor", models.ForeignKey("Writer", models.SET_NULL, null=True, related_name="+")
        ),
        m.AddField(
            "Book",
            "width",
            models.GeneratedField(
                expression=Length("title"), output_field=models.IntegerField(), db_persist=True
            ),
        ),
        m.RemoveField("Book", "shelf"),
        m.RenameField("Book", "title", "name"),
        m.AlterUniqueTogether("Book", {("writer", "name")}),
        m.AddIndex("Book", models.Index(fields=["year"], name="year")),
        m.RenameIndex("Book", "by_year", "year"),
        m.AddConstraint("Book", models.CheckConstraint(condition=models.Q(copies__lt=9), name="few")),
        m.AddField("Book", "translators", models.ManyToManyField("Writer", related_name="+")),
        m.RunPython(fail_on_request, m.RunPython.noop),
    )
