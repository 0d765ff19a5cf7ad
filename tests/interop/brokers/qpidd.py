"""Manages a running qpidd through QMF, its management protocol. No registry has qpidd, so the tests do not start it."""

import jmsish

_BROKER = {"_object_name": "org.apache.qpid.broker:broker:amqp-broker"}


class QpiddAdmin:
    """Declares queues and topics, and deletes them again when it is closed."""

    def __init__(self, url):
        self._template = jmsish.JMSTemplate(url, validate_property_names=False)
        self._declared = []

    def close(self):
        with self._template:
            for kind, name in self._declared:
                self._call("delete", type=kind, name=name)

    def declare_queue(self, name, settings=None):
        self._declare("queue", name, settings or {})

    def declare_topic(self, name):
        self._declare("exchange", name, {"exchange-type": "topic"})

    def count_subscriptions(self, topic):
        query = {"_what": "OBJECT", "_object_id": {"_object_name": f"org.apache.qpid.broker:exchange:{topic}"}}
        return self._request("_query_request", query)[0]["_values"]["bindingCount"]

    def _declare(self, kind, name, settings):
        self._call("create", type=kind, name=name, properties=settings)
        self._declared.append((kind, name))

    def _call(self, method, **arguments):
        request = {"_object_id": _BROKER, "_method_name": method, "_arguments": arguments}
        response = self._request("_method_request", request)
        assert "_arguments" in response, response

    def _request(self, opcode, body):
        properties = {"x-amqp-0-10.app-id": "qmf2", "qmf.opcode": opcode}
        request = jmsish.ObjectMessage(body)
        exchange = jmsish.Topic("qmf.default.direct")
        return self._template.request(exchange, request, type="broker", properties=properties, timeout=60).body
