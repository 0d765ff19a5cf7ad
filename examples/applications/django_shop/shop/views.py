import json

from django.db import transaction
from django.http import JsonResponse
from django.urls import path

from jmsish.contrib.django import outbox
from shop.models import Order


def place_order(request):
    with transaction.atomic():  # needs no broker
        order = Order.objects.create(total=json.loads(request.body)["total"])
        outbox.send("orders", json={"id": order.id, "total": order.total})
    return JsonResponse({"id": order.id}, status=201)


urlpatterns = [path("orders", place_order)]
