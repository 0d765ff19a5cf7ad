"""Azure Event Hubs gets the Service Bus profile, because the two share their host names."""

import pytest

import jmsish


@pytest.mark.parametrize("transacted", [False, True])
async def test_consumer_of_a_partition_is_refused(api, transacted):
    session = await (await api.connect(profile="servicebus")).create_session(transacted=transacted)
    with pytest.raises(jmsish.UnsupportedFeatureError, match="Event Hubs"):
        await session.create_consumer(jmsish.Queue("clicks/ConsumerGroups/$Default/Partitions/0"))
