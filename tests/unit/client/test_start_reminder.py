"""The grace period before the warning about a connection that was never started."""

from jmsish.client.start_reminder import GRACE_SECONDS, StartReminder


def test_warns_once_after_the_grace_period(caplog):
    reminder = StartReminder()
    reminder.tick(100, True)
    reminder.tick(99 + GRACE_SECONDS, True)
    assert caplog.messages == []
    reminder.tick(100 + GRACE_SECONDS, True)
    assert len(caplog.messages) == 1
    reminder.tick(1000, True)
    assert len(caplog.messages) == 1


def test_time_without_a_waiting_consumer_does_not_count(caplog):
    reminder = StartReminder()
    reminder.tick(0, True)
    reminder.tick(100, False)
    reminder.tick(200, True)
    assert caplog.messages == []
