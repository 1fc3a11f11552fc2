from django.db import migrations as m
from django.db import models


class Migration(m.Migration):
    dependencies = (("library", "0002_alter"),)
    operations = (
        m.RenameModel("Writer", "Author"),
        m.AlterField("Author", "id", models.BigAutoField(primary_key=True)),
        m.AlterModelTableComment("Author", "Also translators"),
        m.AlterOrderWithRespectTo("Book", "writer"),
    )
