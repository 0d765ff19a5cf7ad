"""How a receive or a poll waits, and what ends the wait."""

from tests.support.client.script import play, scripts


@scripts("""
A receive waits until the connection starts
    AUTO; open; stop; send; receive_now -> None; receive -> nothing; start -> m1 => accepted 0
A receive outlasts a wake without a message
    AUTO; open; receive; start -> nothing; send expired=True -> warning: discarded 1 expired...; send -> m2
A poll delivers nothing that arrives after a stop
    AUTO; open; ignore drains; poll; stop; send + answer -> None; start; poll -> m1
A poll ends when its consumer begins to close
    AUTO; open; ignore drains; poll; begin_close; answer -> None
A receive raises if its consumer has failed between two waits
    AUTO; open; receive; freeze; start + stop + detach; thaw -> InvalidDestinationError
A closed consumer delivers nothing
    CLIENT; open; send; begin_close; receive_now -> None; poll -> None; close;
    receive -> IllegalStateError; poll -> IllegalStateError
A failed consumer still raises after its session has closed
    AUTO; open; detach -> reported InvalidDestinationError; close session; poll -> IllegalStateError
A session with a listener allows no receive until that is gone
    AUTO; open; open b on=r; listen b; send; receive_now -> None; close b; receive_now -> m1
A task that a transaction block has left behind gets no message
    TRANSACTED; open; leave_block; receive -> JMSError; send; receive_now -> JMSError; poll -> JMSError => nothing
A connection that was never started grants no credit, and warns when a receive times out
    AUTO started=False; open => attach q; poll -> None; receive; cancel -> CancelledError; wait 1; wait 6 -> nothing;
    receive timeout=1; wait 1 -> None, warning: ...never started...; start => credit 10
A receive on a connection that was stopped again times out without a warning
    AUTO; open; stop; receive timeout=1; wait 1 -> None
A receive times out although expired messages keep coming
    AUTO; open prefetch=1; lag 0.5; enqueue 12 expired=True + enqueue; receive timeout=1 -> None, warning
A poll times out although expired messages keep coming
    AUTO; open prefetch=0; lag 2; enqueue 12 expired=True + enqueue; poll -> OperationTimeoutError, warning
A poll looks at a link that has replaced the drained one
    AUTO reattach_idle_links=True; open; ignore drains; poll; detach idle=True + enqueue; answer -> m1
The wait for a replaced link is limited
    AUTO reattach_idle_links=True; open; ignore attaches; detach idle=True; receive timeout=1; wait 2 -> None;
    poll; wait 10 -> OperationTimeoutError
""")
def test_waiting(script, caplog):
    play(script, caplog)


@scripts("""
No message is delivered before its transaction is declared
    TRANSACTED; open; ignore commands; expire_transaction; send; receive_now -> None;
    receive timeout=1; wait 1 -> None; receive; wait 10 -> OperationTimeoutError; receive; answer -> m1
A waiting receive does not use a transaction that has ended
    TRANSACTED; open; receive timeout=1; ignore commands; expire_transaction; send -> nothing; wait 1 -> None
A final poll does not use a transaction that has ended
    TRANSACTED; open; ignore drains; receive timeout=1; wait 1; ignore commands; expire_transaction;
    send + answer_drain -> nothing; wait 1 -> None
A poll whose consumer closes while it waits for a transaction delivers nothing
    TRANSACTED; open; ignore drains commands; poll; expire_transaction; send + answer_drain; begin_close; answer -> None
A final poll has its own time for a declare
    TRANSACTED; open; receive timeout=1; ignore commands; expire_transaction; wait 1 -> nothing; answer -> None
Only a shared consumer delivers between two transactions
    TRANSACTED; open; ignore commands; expire_transaction; send;
    hold; receive_now -> None; hold shared=True; receive_now -> m1
A receive outlasts an unreachable coordinator
    TRANSACTED; open; receive timeout=1; ignore attaches; lose_coordinator; wait 1 -> None;
    receive; wait 25 -> nothing; answer; send -> m1
""")
def test_transactions(script, caplog):
    play(script, caplog)


@scripts("""
A receive outlasts an outage, and a poll does not
    AUTO; open prefetch=0; receive; cut -> nothing; wait 25 -> nothing; reconnect; send -> m1;
    cut; stop; poll; wait 10 -> OperationTimeoutError
A receive keeps its timeout in an outage
    AUTO; open; open b; cut; receive timeout=1; wait 1 -> None
A transacted receive keeps its timeout in an outage
    TRANSACTED; open; cut; receive timeout=1; wait 1 -> None; receive timeout=15; wait 10 -> nothing; wait 5 -> None;
    receive; wait 25 -> nothing; reconnect; send -> m1
A close ends a call that waits for a reconnect
    TRANSACTED; open; open b on=r; cut; poll; close -> closed, None; receive b; close b -> closed, None
A poll that waits for a reconnect raises if none comes
    AUTO; open; cut; poll; give_up -> JMSError
A poll does not mistake a failed connection for an empty queue
    AUTO; open; ignore drains; poll; freeze; cut; give_up; thaw -> JMSError
""")
def test_outages(script, caplog):
    play(script, caplog)


@scripts("""
A queue whose requeue is unfinished delivers nothing
    CLIENT; open; send; poll; ignore drains; recover; cancel -> CancelledError; send; receive_now -> None;
    receive timeout=1; wait 1 -> None; poll -> nothing; answer -> None => released 1, credit 10, drain, credit 10
A new consumer gets no credit until the unfinished requeue of its queue ends
    AUTO; open; ignore drains; close; cancel -> CancelledError; open b => attach q; answer => detach, credit 10
An unfinished requeue does not pause other queues
    CLIENT; open; open b on=r prefetch=1; send; poll; ignore drains; recover; cancel -> CancelledError;
    send b; receive_now b -> m2 => credit 1; send b; poll b -> m3; receive b; send b -> m4; poll b;
    answer_drain b -> None
A final poll does not wait for a requeue that has begun meanwhile
    CLIENT; open; send; poll; ignore drains; receive timeout=1; recover; cancel -> CancelledError; wait 1 -> None
A poll that has waited for a requeue delivers nothing from a closing consumer
    CLIENT; open; send; poll; ignore drains; recover; cancel -> CancelledError; poll; freeze; answer; send;
    begin_close + thaw -> None
A poll does not end a drain that has lost its caller meanwhile
    CLIENT; open; send; poll; open b; listen b; unlisten b; listen; unlisten; ignore drains; poll; freeze;
    answer_drain b;
    recover; cancel -> CancelledError; thaw; cancel -> CancelledError; wait 0.1;
    send; receive_now -> None
""")
def test_unfinished_requeue(script, caplog):
    play(script, caplog)


@scripts("""
A message that arrives while a sibling is drained is delivered
    AUTO; open; open b; listen + listen b + unlisten + unlisten b; ignore drains; receive; send -> nothing; answer -> m1
A receive ends if its consumer begins to close while a sibling is drained
    AUTO; open; open b; listen b + unlisten b; ignore drains; receive; begin_close; answer -> None
A receive raises if its consumer fails while a sibling is drained
    AUTO; open; open b; listen b + unlisten b; ignore drains; receive;
    detach -> reported InvalidDestinationError; answer -> InvalidDestinationError
On Classic, an idle sibling gives up its credit by a detach, and only then
    AUTO profile=activemq; open; send; open b => drain, detach, attach q, attach q; listen b + unlisten b;
    receive => detach, attach q, credit 1; send -> m2; receive => credit 1; send -> m3
On Classic, a sibling with an unacknowledged message keeps its link
    CLIENT profile=activemq; open; send; poll; open b => drain, attach q; listen + unlisten;
    receive b => credit 1; send b -> m2
""")
def test_siblings(script, caplog):
    play(script, caplog)


@scripts("""
A poll looks for a returned message before it delivers a new one
    CLIENT profile=artemis; open; send; poll; recover; ignore drains; poll; send + answer_drain -> nothing;
    wait 10 -> OperationTimeoutError; answer; poll -> m2
The search for a returned message ends at the timeout of a receive, and not before
    CLIENT profile=artemis; open; send; poll; recover; ignore drains; send; receive timeout=2; wait 2 -> None;
    receive timeout=30; wait 10 -> nothing; answer -> m2
A search that a final poll begins ends in time
    CLIENT profile=artemis; open; send; poll; recover; ignore drains; receive timeout=1; freeze; wait 1; send; thaw;
    wait 1 -> None
The wait for a round trip between two drains is limited
    AUTO profile=artemis; open prefetch=0; ignore drains attaches; enqueue + poll -> m1;
    receive timeout=1; wait 1; answer_drain; wait 1 -> None; poll; answer_drain; wait 10 -> OperationTimeoutError
""")
def test_artemis(script, caplog):
    play(script, caplog)


@scripts("""
An interrupted receive fails the commit
    TRANSACTED; open; send; receive; undo_receive; commit -> TransactionRolledBackError
An interrupted receive does not fail a later transaction
    TRANSACTED; open; send; receive; commit; undo_receive; send; receive; commit -> committed
The message of an interrupted receive is not acknowledged unseen
    CLIENT; open; enqueue 2; receive; receive; undo_receive; acknowledge => accepted 0; receive_now -> m2
An interrupted receive leaves the messages of other consumers alone
    CLIENT; open; open b on=r; undo_receive; send; receive; undo_receive b; acknowledge => accepted 0
The streamed message of an interrupted receive goes back to the broker
    CLIENT stream_threshold=100; open; begin_body; receive; end_body; undo_receive => released 0
A body of the wrong type counts as received, if the application acknowledges
    CLIENT; open; send; receive_wrong_type -> MessageFormatError; acknowledge => accepted 0
""")
def test_unfinished_receive(script, caplog):
    play(script, caplog)
