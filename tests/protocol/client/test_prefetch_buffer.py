"""What enters and leaves a consumer's buffer, and the credit that follows."""

from tests.support.client.script import play, scripts


@scripts("""
Messages keep their order, whatever their priority
    AUTO; open; send priority=1 + send priority=9; receive -> m1
With local_priority, a message passes only those of lower priority
    AUTO local_priority=True; open; send priority=1 + send priority=9 + send priority=5 + send priority=5;
    receive + receive + receive + receive -> m2, m3, m4, m1
A requeue keeps the messages that the broker no longer has
    CLIENT; open; send; receive; send settled=True + send;
    recover -> recovered => drain, failed 0, released 2, credit 9; poll -> m2
Without acknowledgements, a requeue keeps all messages
    NONE; open; send; open b => drain, attach q; poll -> m1
A message that follows the end of its link is dropped, and counted if that loses it
    AUTO max_message_size=100; open; send size=200 + send size=200 + send settled=True
    -> reported JMSError, warning: discarded 1 unfinished...; show -> <consumer of queue://q failed 0 unread>
A failed consumer reports once, and keeps only the oversized delivery
    CLIENT max_message_size=2100 stream_threshold=100; open;
    send size=3000 + take_back + send + begin_body -> reported JMSError; check_input -> flowing; count deliveries -> 1
A consumer fails at an oversized message only when the earlier ones are finished, and delivers no later one
    CLIENT max_message_size=2100 stream_threshold=100; open; send + send size=3000 + send + begin_body; receive -> m1;
    poll -> None; check_input -> flowing; acknowledge -> reported JMSError => accepted 0, detach
A message that reaches a closed consumer is released, or else counted
    CLIENT; open; hold; send; receive; ignore drains; close; wait 10 -> OperationTimeoutError; send => released 1;
    send settled=True -> warning: discarded 1 unfinished...; show -> <consumer of queue://q closed 0 unread>
A message that the broker takes back is replaced
    AUTO; open prefetch=1; send; show -> <consumer of queue://q open 1 unread>; take_back => released 0, credit 1
A worker releases only the messages that it declines
    CLIENT; open; hold declines=m1; enqueue 2 => released 0; receive -> m2
An oversized message fails only a transaction that its consumer is in
    TRANSACTED profile=activemq max_message_size=100; open; open b on=r; send; receive;
    send b size=200 -> reported JMSError; commit -> committed
On Classic, a message of an earlier link is not redelivered from the buffer too
    CLIENT profile=activemq reattach_idle_links=True; open; send; receive; detach idle=True; recover; poll -> None
On Classic, a recover wakes the listener
    CLIENT profile=activemq; open; listen; send; call_listener -> m1; await_work; recover -> recovered, woken
A new consumer's listener does not inherit the failures of a closed one
    AUTO; open; listen; send delivery_count=2; call_listener fails=True; close;
    open; listen; send delivery_count=3; call_listener fails=True -> m2*4, recovered
""")
def test_buffer(script, caplog):
    play(script, caplog)


@scripts("""
A browser is no sibling
    AUTO; open prefetch=1; open b browsing=True; send; receive => accepted 0, credit 1
The consumers of a shared subscription are siblings
    AUTO; open on=topic shared=True; send; open b on=topic shared=True => drain, released 0, attach t
A consumer prefetches again when its sibling fails
    AUTO; open; open b; detach b -> reported InvalidDestinationError => detach, credit 10
A consumer prefetches again when the creation of its sibling is cancelled
    AUTO; open; ignore attaches; open b; cancel -> CancelledError => credit 10, detach
A sibling asks for nothing while the connection is stopped
    AUTO; open; open b; stop; receive timeout=1 => nothing; wait 1 -> None
A sibling's window doubles when its buffer runs empty, and a new listener or link starts at one
    AUTO; open; open b; listen => credit 1; enqueue 3; call_listener => credit 2, accepted 0;
    call_listener => credit 1, accepted 1; call_listener => credit 4, accepted 2; open c; unlisten;
    open d => drain, attach q; listen => credit 1; send; call_listener; cut; reconnect; send; show -> <... 1 unread>;
    enqueue => nothing; show -> <... 1 unread>
A sibling that has had no prefetch gets credit once it has some
    AUTO; open prefetch=0; open b; enqueue; receive -> m1; set_prefetch 4; enqueue; receive -> m2
Small messages raise the credit that prefetch_bytes allows
    AUTO prefetch_bytes=2097152; open prefetch=1; set_prefetch 4; enqueue 9; show -> <... 4 unread>
The last step to the full prefetch needs no receive
    AUTO prefetch_bytes=4194304; open prefetch=5 => attach q, credit 4; send => credit 4
A worker gets the credit that it asks for, once
    CLIENT; open prefetch=0; poll; ask_for 3 => credit 3; send => nothing; ask_for 2 => nothing
A worker gets no credit during a drain, an outage, an attach or a close
    CLIENT; open prefetch=0; ignore drains; poll; ask_for 3 => nothing; answer; cut; ask_for 3;
    ignore attaches; reconnect; ask_for 3 => nothing; answer; begin_close; ask_for 3 => nothing
A router that ignores a selector sends at most one message at a time
    CLIENT router=True; open prefetch=0 selector=true => attach q; ask_for 3 => credit 1
On RabbitMQ, only a consumed message raises the prefetch
    AUTO profile=rabbitmq; open; enqueue 3; receive; receive; receive_wrong_type -> MessageFormatError;
    receive -> m3 => accepted 2
On RabbitMQ, an interrupted receive does not raise the prefetch
    CLIENT profile=rabbitmq; open; enqueue 3; receive; receive; receive; undo_receive; receive; acknowledge;
    start => nothing
On RabbitMQ, a reconnect keeps a message's failures, and the prefetch grows from zero
    CLIENT profile=rabbitmq; open; enqueue delivery_count=1; receive -> m1*2; recover;
    cut; reconnect => header, open, begin, attach q; enqueue delivery_count=1 again=True + enqueue 3; receive -> m1*3;
    receive; receive; acknowledge; start => nothing; receive; acknowledge; start => credit 1
On Classic, a poll without prefetch leaves no credit, and grants none after a stop
    AUTO profile=activemq; open prefetch=0; enqueue + poll -> m1 => drain, accepted 0;
    ignore drains; poll; stop; answer_drain -> None => nothing
""")
def test_credit(script, caplog):
    play(script, caplog)


@scripts("""
A stop withdraws only credit that exists, and only once
    AUTO; open prefetch=0; open b browsing=True prefetch=0; stop => nothing; start;
    ignore drains; listen; unlisten => drain; stop => nothing
A receive keeps its credit when a listener is removed, and leaves it to a close
    AUTO; open prefetch=0; receive; unlisten => nothing; begin_close -> None => nothing
An unwanted message is released at once, also after a reconnect
    AUTO; open prefetch=0; cut; reconnect; listen; send; unlisten => released 0
A topic's message is kept
    AUTO; open on=topic prefetch=0; listen; send; unlisten => nothing; poll -> m1
A message that the broker no longer has is kept
    AUTO; open prefetch=0; listen; send settled=True; unlisten => nothing; poll -> m1
A message that is still arriving is kept
    AUTO stream_threshold=100; open prefetch=0; listen; begin_body; unlisten; end_body => nothing; poll -> stream
A release waits for the end of a drain
    AUTO; open prefetch=0; ignore drains; poll; freeze; send; stop => nothing; thaw -> None => released 0
On Artemis, a release waits for the latest round trip
    AUTO profile=artemis; open prefetch=0; ignore drains attaches; listen; unlisten; send => round trip;
    stop => round trip; answer_oldest => detach; answer_oldest => detach, released 0
On Artemis, a pending release is dropped if the message is wanted again
    AUTO profile=artemis; open prefetch=0; ignore drains attaches; listen; stop; send; start; answer => detach
On Artemis, a pending release is dropped if the consumer gains a prefetch
    AUTO profile=artemis; open prefetch=0; ignore drains attaches; listen; stop; send; set_prefetch 1; answer => detach
A message that arrives between the drains of a poll is not released
    AUTO profile=artemis; open prefetch=0; ignore drains attaches; receive; cancel -> CancelledError;
    poll; answer_drain; send => nothing; answer -> m1
""")
def test_without_prefetch(script, caplog):
    play(script, caplog)


@scripts("""
A reader wakes for each part, and the acceptance follows the last one
    TRANSACTED stream_threshold=100; open; begin_body; receive; read; continue_body -> nothing => nothing;
    end_body -> read => accepted in a transaction 0
The next receive ends the previous body
    AUTO stream_threshold=100; open; begin_body; receive; end_body + send; receive_now -> None;
    receive -> m1 => accepted 0-1, credit 10; begin_body; receive; end_body;
    poll -> None => accepted 2, drain, credit 10
A requeue waits for the end of an unread body
    CLIENT stream_threshold=100; open; send; receive; begin_body; recover -> nothing => drain;
    end_body -> recovered => failed 0, released 1, credit 10
A requeue waits for the end or abort of a body that begins during its drain
    CLIENT stream_threshold=100; open; send; receive; ignore drains; recover; begin_body; answer -> nothing => nothing;
    abort -> recovered => failed 0, credit 10
A requeue does not discard the body that is being read
    CLIENT stream_threshold=100; open; begin_body; receive; open b; end_body; read -> read
A broker that answers a drain inside a body gets credit for the rest, and no other does
    CLIENT stream_threshold=100; open prefetch=0; poll; receive; begin_body -> stream => nothing; end_body;
    ignore drains; poll; begin_body + answer_drain -> stream => credit 1
An unread body pauses the input, except while a receive waits
    AUTO stream_threshold=100; open; open b on=r; begin_body; check_input -> paused;
    receive b; check_input -> flowing; send b -> m1; check_input -> paused
An aborted body is forgotten
    AUTO stream_threshold=100; open; begin_body; abort; check_input + show -> flowing, <... 0 unread>
An unread body is forgotten when its link ends
    AUTO stream_threshold=100; open; begin_body; detach -> reported InvalidDestinationError; check_input -> flowing
A close does not wait to acknowledge an aborted body
    CLIENT stream_threshold=100; open; begin_body; receive; acknowledge; abort; close session -> closed
A body outlasts the failures of another consumer
    AUTO stream_threshold=100 max_message_size=2100; open; open b on=r; begin_body; receive;
    begin_body b size=10; abort b; begin_body b size=10; continue_body b size=3000 -> reported JMSError;
    end_body; read -> read
A reader raises when the link ends
    AUTO stream_threshold=100; open; begin_body; receive; read; detach -> InvalidDestinationError
A reader raises when the link is replaced, and its body does not keep the new link after a close
    AUTO stream_threshold=100 reattach_idle_links=True; open; begin_body; receive; read;
    detach idle=True -> IllegalStateError; close => drain, detach
A body that the application acknowledges does not keep a replaced link after a close
    CLIENT stream_threshold=100 reattach_idle_links=True; open; begin_body; receive; detach idle=True; acknowledge;
    close => drain, detach
A lost connection ends the wait for the rest of a body
    TRANSACTED stream_threshold=100; open; begin_body; receive; commit;
    cut -> lost the transaction, TransactionRolledBackError, warning
A complete body outlasts its link
    CLIENT stream_threshold=100; open; begin_body; receive; end_body; detach -> reported InvalidDestinationError;
    read -> read
A complete body does not outlast its session, which could not acknowledge it
    AUTO stream_threshold=100; open; begin_body; receive; end_body; end_session -> reported JMSError; read -> JMSError
A complete body does not outlast its connection
    AUTO stream_threshold=100; open; begin_body; receive; end_body; cut; read -> ConnectionLostError
""")
def test_streams(script, caplog):
    play(script, caplog)
