from django.db import migrations as m
from django.db import models


def fill(apps, _):
    writer = apps.get_model("library", "Writer").objects.create(name="anonymous")
    for title, year in [("Beowulf", "1000"), ("Edda", None)]:
        writer.book_set.create(title=title, year=year)


class Migration(m.Migration):
    operations = (
        m.CreateModel(
            "Writer", [("id", models.AutoField(primary_key=True)), ("name", models.CharField(max_length=20))]
        ),
        m.CreateModel(
            "Book",
            [
                ("id", models.AutoField(primary_key=True)),
                ("title", models.CharField(max_length=20)),
                ("year", models.CharField(max_length=4, null=True)),
                ("shelf", models.TextField(default="")),
                ("writer", models.ForeignKey("Writer", models.CASCADE)),
            ],
        ),
        m.RunPython(fill, m.RunPython.noop),
    )
