from django.db import models


class Order(models.Model):
    id = models.BigAutoField(primary_key=True)
    total = models.IntegerField()


class Invoice(models.Model):
    id = models.BigAutoField(primary_key=True)
    order = models.ForeignKey(Order, models.PROTECT)
    total = models.IntegerField()
