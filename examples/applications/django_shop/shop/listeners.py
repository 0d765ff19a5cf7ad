import jmsish
from jmsish.contrib.django import outbox
from shop.models import Invoice

listeners = jmsish.Listeners()


@listeners.listener("orders", middleware=[outbox.inbox])
def bill(order: dict, context: jmsish.ListenerContext) -> None:
    Invoice.objects.create(order_id=order["id"], total=order["total"])
    context.send("invoices", json={"order": order["id"]})
