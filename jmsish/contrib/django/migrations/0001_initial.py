"""Creates the tables in format 1."""

from django.db import migrations, models


class Migration(migrations.Migration):
    initial = True

    operations = [
        migrations.CreateModel(
            name="OutboxState",
            fields=[
                ("id", models.IntegerField(primary_key=True, serialize=False)),
                ("format", models.IntegerField()),
                ("lease_owner", models.CharField(max_length=32)),
                ("lease_until", models.BigIntegerField()),
            ],
            options={
                "db_table": "jmsish_state",
            },
        ),
        migrations.CreateModel(
            name="InboxRecord",
            fields=[
                ("key", models.CharField(max_length=64, primary_key=True, serialize=False)),
                ("expires_at", models.BigIntegerField()),
            ],
            options={
                "db_table": "jmsish_inbox",
                "indexes": [models.Index(fields=["expires_at"], name="jmsish_inbox_expiry")],
            },
        ),
        migrations.CreateModel(
            name="OutboxMessage",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("message_id", models.TextField()),
                ("destination", models.TextField()),
                ("message", models.BinaryField()),
                ("created_at", models.BigIntegerField()),
                ("error", models.TextField(blank=True, null=True)),
            ],
            options={
                "db_table": "jmsish_outbox",
                "indexes": [
                    models.Index(
                        condition=models.Q(("error__isnull", True)), fields=["id"], name="jmsish_outbox_waiting"
                    )
                ],
            },
        ),
    ]
