"""A timer that results from another one fires without any traffic."""

import jmsish


def test_message_passes_two_waiting_queues_on_a_quiet_broker():
    with jmsish.EmbeddedBroker(profile="rabbitmq") as broker, jmsish.JMSTemplate(broker.url) as jms:
        jms.declare_queue("work")
        for name, target in (("first", "second"), ("second", "work")):
            arguments = {"x-message-ttl": 50, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": target}
            jms.declare_queue(name, arguments=arguments)
        with jmsish.connect(broker.url) as connection:
            consumer = connection.create_session().create_consumer("work")
            jms.send("first", "order")
            assert consumer.receive(timeout=5) is not None
