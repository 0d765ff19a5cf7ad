# Generated from jmsish/app/aio/worker/list_unit.py by python -m tests.support.generate_sync. Do not edit.
"""The unit of a listener with ``list_size``. It carries out the ``ListPlan`` of ``jmsish.app.lists``."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress

from jmsish.app.dead_letters import read_retry
from jmsish.app.job import Job
from jmsish.app.lists import ListPlan, Part, is_pausing, list_next_calls, may_join_list
from jmsish.app.sync.worker.client import Client
from jmsish.app.sync.worker.committer import Committer
from jmsish.app.sync.worker.receiver import Abandoned, Receiver
from jmsish.app.sync.worker.unit import Unit
from jmsish.app.uncounted import UncountedMessages
from jmsish.engine.delivery import Delivery
from jmsish.message import Message


class ListUnit(Unit):
    """Calls the handler with several messages. A single message takes the path of any ``Unit``, as a list of one."""

    _uncounted: UncountedMessages | None = None
    _ahead_of_oversized = 0
    """How many more messages may lie ahead of a message above ``max_message_size``."""
    _waiting_list: ListPlan | None = None
    """The list for whose ``list_wait`` the unit sleeps."""

    def _process(self, job: Job) -> None:
        if may_join_list(job) and not self._is_retry(job):
            self._receiver.set_prefetch(self._batch.on_message(job.history.max_held, self._receiver.prefetch))
            plan = self._begin_list()
            self._add(plan, job)
            self._fill(plan)
            # Have the whole next list arrive during the call, unless a redelivery limits the read-ahead.
            if plan.redelivery is None and not self._is_stopping():
                self._receiver.fill_prefetch()
            self._handle_parts(plan)
            if not self._is_stopping():
                self._handle_retries(plan.retries)
            if plan.redelivery is None or self._is_stopping():
                return
            job = plan.redelivery
        super()._process(job)

    def process_last(self) -> None:
        """At a stop, handle what has been read ahead if the broker would mark it as redelivered.

        The next process would otherwise take each of those messages alone.
        """
        if self._receiver.marks_releases and all(job.context is None and may_join_list(job) for job in self._jobs):
            plan = self._begin_list()
            # In hand is a message that has arrived together with the stop, or the retries of the last list.
            for job in self._jobs:
                self._add(plan, job)
            self._receiver.withdraw_credit()
            while plan.room and (received := self._receiver.take_unread()) is not None:
                self._add(plan, self._take(*received))
            self._handle_parts(plan)
        super().process_last()

    # Messages that must go alone

    @property
    def _max_held(self) -> int:
        """The number of messages in a full list and its read-ahead."""
        flow = self._dispatcher.flow
        assert flow.list_size is not None
        return flow.list_size + (flow.prefetch or flow.list_size)

    def begin(self, client: Client, receiver: Receiver) -> Committer:
        limit = client.vendor.max_counted_bytes
        if self._uncounted is None and limit is not None and not receiver.is_private:
            started_at = self._state.subscribed_at
            assert started_at is not None
            self._uncounted = UncountedMessages(limit, self._max_held, client.options.prefetch_bytes, started_at)
        return super().begin(client, receiver)

    def _take(self, message: Message, delivery: Delivery) -> Job:
        job = super()._take(message, delivery)
        if self._may_be_uncounted_redelivery(job) or self._ahead_of_oversized:
            # With this history, the message joins no list, and nothing is read ahead during its call.
            job.history = job.history._replace(max_held=1)
        self._ahead_of_oversized = max(self._ahead_of_oversized - 1, 0)
        return job

    def _may_be_uncounted_redelivery(self, job: Job) -> bool:
        if self._uncounted is None:
            return False
        now = self._committer.client.core.wall_milliseconds()
        return self._uncounted.on_message(len(job.delivery.payload), job.message.jms_timestamp, now)

    def on_oversized_message(self) -> bool:
        """Finish the messages ahead of an oversized message one at a time, and only then wait like any listener.

        Another list would read up to that message again, and go back to the broker with it.
        """
        has_gone_singly = bool(self._ahead_of_oversized)
        if not self._receiver.has_transient_source:
            self._ahead_of_oversized = self._max_held
        return has_gone_singly

    def _must_fetch_before(self, job: Job) -> bool:
        # A fetch would read up to the oversized message too.
        return not self._ahead_of_oversized and super()._must_fetch_before(job)

    # Forming

    def _begin_list(self) -> ListPlan:
        flow = self._dispatcher.flow
        assert flow.list_size is not None
        return ListPlan(flow.list_size, self._committer.client.options.prefetch_bytes, self._now() + flow.list_wait)

    def _is_retry(self, job: Job) -> bool:
        queue = self._dispatcher.retry_queue
        return queue is not None and read_retry(job.message, queue) is not None

    def _add(self, plan: ListPlan, job: Job) -> None:
        if self._is_retry(job) and may_join_list(job):
            plan.add_retry(job)
            return
        plan.add(job)
        if job is not plan.redelivery and (self._checks_first_deliveries or self._receiver.held.has_locks):
            job.admit(None, self._now())

    def _fill(self, plan: ListPlan) -> None:
        while plan.room and (received := self._receive_for(plan)) is not None:
            self._add(plan, self._take(*received))

    def _receive_for(self, plan: ListPlan) -> tuple[Message, Delivery] | None:
        """Return the next message, or None if the list is due and the broker has no more, or the worker stops."""
        receiver = self._receiver
        while (received := receiver.receive_arrived()) is None and not self._is_stopping():
            receiver.ask_for(plan.room)
            if self._now() >= plan.due_at or receiver.is_blocked:
                return receiver.poll()  # a backlog may still be on its way
            receiver.call_on_arrival(self.wake)
            self._waiting_list = plan
            with suppress(Abandoned):  # at a stop, the list is handled as it is
                self.sleep(plan.due_at)
            self._waiting_list = None
            receiver.call_on_arrival(None)
            if receiver.has_ended:
                raise Abandoned
        return received

    def describe_list_wait(self) -> str | None:
        """Tell a test why the handler has not been called, if ``list_wait`` is the reason. Any thread may call this."""
        if (plan := self._waiting_list) is None:
            return None
        name = self._dispatcher.default_listener.name
        seconds = round(max(plan.due_at - self._now(), 0), 3)
        return (
            f"{name} waits for its list to fill, for another {seconds:g} s of its list_wait: "
            f"in a harness, call advance({seconds:g})"
        )

    # Handling

    def _handle_parts(self, plan: ListPlan) -> None:
        """Bring each message of the list to its commit. A stop allows the first call, and gives back what is left."""
        while part := plan.take_next(self._discard_if_expired):
            with self._put_first(part.jobs):
                if len(part.jobs) == 1:
                    self._resolve(part.jobs[0])
                else:
                    self._attempt_list(plan, part)
            if self._is_stopping() and plan.has_parts:
                raise Abandoned

    def _handle_retries(self, retries: list[Job]) -> None:
        for job in retries:
            job.admit(self._dispatcher.retry_queue, self._now())
        self._resolve_together(retries)

    @contextmanager
    def _put_first(self, jobs: list[Job]) -> Iterator[None]:
        """Move messages ahead of the others in hand, because a unit works on the first ones.

        Afterwards, restore the order of arrival, in which the unit lists and releases its unfinished messages.
        """
        arrived = self._jobs.copy()
        self._jobs[:] = dict.fromkeys(jobs + arrived)
        try:
            yield
        finally:
            unfinished = set(self._jobs)
            self._jobs[:] = [job for job in arrived if job in unfinished]

    def _discard_if_expired(self, job: Job) -> bool:
        """Treat a message that has expired in hand like one that has expired unread. Return whether it is gone."""
        if job.expires_in > 0 or not job.needs_handler:
            return False
        # A paused message that expires is dead-lettered instead, as without lists.
        if job.reported_pause is not None:
            job.check_expiry()
            return False
        if is_discarded := self._receiver.discard_if_expired(job.delivery):
            self._jobs.remove(job)
        return is_discarded

    def _attempt_list(self, plan: ListPlan, part: Part) -> None:
        """Call the handler once for the first messages in hand. Conclude them, or give them back to the plan."""
        if not self._prepare_call(plan, part):
            return
        jobs = part.jobs
        first = jobs[0]
        first.followers = jobs[1:]
        try:
            with self._receiver.trace_list([job.message for job in jobs]):
                self._call_handler(first)
        except Exception as error:
            self._record_failure(plan, part, error)
            return
        except BaseException:
            # The handler has ended the worker, so the broker must count these deliveries.
            del self._jobs[: len(jobs)]
            raise
        finally:
            first.followers = ()
        self._conclude_call(plan, part)

    def _prepare_call(self, plan: ListPlan, part: Part) -> bool:
        """Wait out a pause, and get a permit. Return False if the part has gone back to the plan instead."""
        first = part.jobs[0]
        self._committer.check(first)
        if first.backoff is not None:
            self._back_off(first)
        # A message that is due to be dead-lettered must be alone for that.
        if not first.needs_handler or not self._get_permit(first):
            plan.set_first_apart(part)
            return False
        # Messages may have expired during those waits.
        jobs = [job for job in part.jobs if not self._discard_if_expired(job)]
        if len(jobs) < len(part.jobs):
            plan.repeat(part._replace(jobs=jobs))
        elif not all(job.needs_handler for job in jobs):
            plan.halve(part)
        else:
            return True
        self._state.permits.end_call(self, self._now())
        return False

    def _record_failure(self, plan: ListPlan, part: Part, error: Exception) -> None:
        """Give a failed part back to the plan, without using an attempt. Its first message waits out a pause."""
        first = part.jobs[0]
        first.record_handler_error(error)
        if is_pausing(first):
            has_retry_after = self._pause_first(part.jobs)
            plan.on_pause(part, has_retry_after)
        else:
            first.failure = None
            self._state.permits.end_call(self, self._now())
            self.reporter.on_failed_list(first, len(part.jobs), error)
            # Artemis does not count every lost delivery, so after a reconnect these could form the same list again.
            for job in part.jobs:
                job.remember()
            plan.halve(part)

    def _pause_first(self, jobs: list[Job]) -> bool:
        """Have the first message wait out a pause for all of them. Return whether the pause has a ``retry_after``."""
        first = jobs[0]
        assert first.failure is not None
        longest_wait = max(job.failure.retry_after or 0 for job in jobs if job.failure is not None)
        first.failure = first.failure._replace(retry_after=longest_wait or None)
        for job in jobs[1:]:
            job.failure = None
        # Begin the pause anew, so that only a call of the message's own can end in a dead letter at ``max_pause``.
        first.progress.paused_at = None
        first.progress.pauses = 0
        self._decide(first)
        return longest_wait > 0

    def _record_reported(self, plan: ListPlan, failed: Part) -> list[Job]:
        """Decide about the messages that a call has passed to ``fail``. Return those to be resolved alone."""
        paused = [job for job in failed.jobs if is_pausing(job)]
        others = [job for job in failed.jobs if not is_pausing(job)]
        for job in others:
            self._decide(job)
        if not paused:
            return others
        has_retry_after = self._pause_first(paused)
        if len(paused) > 1 and not any(job.needs_handler for job in others):
            plan.on_pause(failed._replace(jobs=paused), has_retry_after)
            return others
        # A retry must be alone. The paused messages go alone too, and so keep their places among the retries.
        for job in paused:
            job.backoff = paused[0].backoff
        return failed.jobs

    # Concluding

    def _conclude_call(self, plan: ListPlan, part: Part) -> None:
        """Commit the messages of a call that has returned, and then turn to those that it has passed to ``fail``."""
        succeeded = [job for job in part.jobs if job.failure is None]
        failed = [job for job in part.jobs if job.failure is not None]
        # Decide first, because a handler's failure uses an attempt even if the connection is gone.
        alone = self._record_reported(plan, part._replace(jobs=failed))
        with self._put_first(succeeded):
            self._conclude_list(succeeded)
        self._resolve_together(alone)

    def _conclude_list(self, jobs: list[Job]) -> None:
        following = next(iter(self._jobs[len(jobs) :]), None)
        for job in jobs:
            # Only the first job has sends. They go to temporary destinations, since the inbox has stored all others.
            # Commit that job alone, so that a failed send does not roll back the rest.
            if job.sends:
                self._attempt(job, careful=False)
                self._conclude(keep=next(iter(jobs[1:]), following))
            elif not self._committer.send(job, pipelined=False, careful=False):  # the transaction is full
                self._conclude(keep=job)
                self._committer.send(job, pipelined=False, careful=False)
        self._conclude(keep=following)

    def _resolve_together(self, jobs: list[Job]) -> None:
        """Resolve each message alone, but take turns, so that their backoffs run at the same time."""
        now = self._now()
        due_at = {job: now + (job.backoff or 0) for job in jobs}
        while due_at:
            # Dead letters and delayed copies go first, so that neither an outage nor a stop holds them up.
            ready = [each for each in due_at if not each.needs_handler]
            job = min(ready or list_next_calls([each for each in jobs if each in due_at]), key=due_at.__getitem__)
            remaining = due_at.pop(job) - self._now()
            if job.backoff is not None:
                job.backoff = max(remaining, 0)
            if job.needs_handler:
                self.check_wanted()
                job.check_expiry()
            with self._put_first([job]):
                self._take_turn(job)
            if job in self._jobs:
                due_at[job] = self._now() + (job.backoff or 0)

    def _take_turn(self, job: Job) -> None:
        """Make one try at a message, or stay with a paused one, so that only one message probes an outage."""
        if not job.is_paused:
            self._try_alone(job)
            return
        # The wait for its turn does not count toward the message's ``max_pause``.
        job.progress.paused_at = self._now()
        while job.is_paused and job in self._jobs:
            self._try_alone(job)
