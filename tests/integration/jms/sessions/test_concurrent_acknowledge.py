"""In INDIVIDUAL mode, workers acknowledge while another thread or task waits in receive."""

import jmsish


async def test_acknowledge_while_receive_waits(api):
    work = jmsish.Queue("work")
    connection = await api.connect()
    producer = await (await connection.create_session()).create_producer(work)
    session = await connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.INDIVIDUAL)
    consumer = await session.create_consumer(work)
    await producer.send("first")
    first = await consumer.receive(20)
    receiving = await api.spawn(consumer.receive(20))
    await api.wait_until_receiving(consumer)
    await first.acknowledge()
    await producer.send("second")
    assert (await receiving).body == "second"
    await session.recover()
    assert (await consumer.receive(20)).body == "second"
