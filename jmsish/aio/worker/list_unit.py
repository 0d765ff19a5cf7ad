"""The unit of a listener with ``list_size``. It carries out the ``ListPlan`` of ``jmsish.app.lists``."""

from __future__ import annotations

from contextlib import suppress

from jmsish.aio.worker.receiver import Abandoned
from jmsish.aio.worker.unit import Unit
from jmsish.app.job import Job
from jmsish.app.lists import ListPlan, may_join_list
from jmsish.app.policy import Cause
from jmsish.engine.delivery import Delivery
from jmsish.message import Message


class ListUnit(Unit):
    """Calls the handler with several messages. A single message takes the path of any ``Unit``, as a list of one."""

    async def _process(self, job: Job) -> None:
        if may_join_list(job):
            self._receiver.set_prefetch(self._batch.on_message(job.history.max_held, self._receiver.prefetch))
            plan = self._begin_list()
            self._add(plan, job)
            await self._fill(plan)
            await self._handle_parts(plan)
            if plan.redelivery is None or self._is_stopping():
                return
            job = plan.redelivery
        await super()._process(job)

    async def _process_last(self) -> None:
        """At a stop, handle what has been read ahead if the broker would mark it as redelivered.

        The next process would otherwise take each of those messages alone.
        """
        if self._receiver.marks_releases and all(job.context is None and may_join_list(job) for job in self._jobs):
            plan = self._begin_list()
            for job in self._jobs[:1]:  # it has arrived together with the stop
                self._add(plan, job)
            await self._receiver.withdraw_credit()
            while plan.room and (received := self._receiver.take_unread()) is not None:
                self._add(plan, self._take(*received))
            await self._handle_parts(plan)
        await super()._process_last()

    # Forming

    def _begin_list(self) -> ListPlan:
        flow = self._dispatcher.flow
        assert flow.list_size is not None
        return ListPlan(flow.list_size, self._committer.client.options.prefetch_bytes, self._now() + flow.list_wait)

    def _add(self, plan: ListPlan, job: Job) -> None:
        plan.add(job)
        if job is not plan.redelivery and (self._checks_first_deliveries or self._receiver.held.has_locks):
            job.admit(None, self._now())

    async def _fill(self, plan: ListPlan) -> None:
        while plan.room and (received := await self._receive_for(plan)) is not None:
            self._add(plan, self._take(*received))

    async def _receive_for(self, plan: ListPlan) -> tuple[Message, Delivery] | None:
        """Return the next message, or None if the list is due and the broker has no more, or the worker stops."""
        receiver = self._receiver
        while (received := await receiver.receive_arrived()) is None and not self._is_stopping():
            receiver.ask_for(plan.room)
            if self._now() >= plan.due_at:
                return await receiver.poll()  # a backlog may still be on its way
            receiver.call_on_arrival(self.wake)
            with suppress(Abandoned):  # at a stop, the list is handled as it is
                await self._sleep(plan.due_at)
            receiver.call_on_arrival(None)
            if receiver.has_ended:
                raise Abandoned
        return received

    # Handling

    async def _handle_parts(self, plan: ListPlan) -> None:
        """Bring each message of the list to its commit. A stop allows the first call, and gives back what is left."""
        while part := plan.take_next(self._discard_if_expired):
            if len(part) == 1:
                await self._resolve(part[0])
            else:
                await self._attempt_list(plan, part)
            if self._is_stopping() and self._jobs and self._jobs[0] is not plan.redelivery:
                raise Abandoned

    def _discard_if_expired(self, job: Job) -> bool:
        """Treat a message that has expired in hand like one that has expired unread."""
        is_untouched = job.needs_handler and job.progress.paused_at is None  # otherwise the retry policy decides
        if not (job.expires_in <= 0 and is_untouched and self._receiver.discard_if_expired(job.delivery)):
            return False
        self._jobs.remove(job)
        return True

    async def _attempt_list(self, plan: ListPlan, jobs: list[Job]) -> None:
        """Call the handler once for the oldest messages in hand. Settle them, or have the plan split them."""
        first = jobs[0]
        self._committer.check(first)
        if not all(job.needs_handler for job in jobs) or not await self._get_permit(first):
            return plan.on_failure(jobs, is_outage=not first.needs_handler)  # a dead letter is due, and goes alone
        first.followers = jobs[1:]
        try:
            with self._receiver.trace_list([job.message for job in jobs]):
                await self._call_handler(first)
        except Exception as error:
            return plan.on_failure(jobs, is_outage=self._record_failure(first, len(jobs), error))
        except BaseException:
            del self._jobs[: len(jobs)]  # the handler has ended the worker, so the broker must count these deliveries
            raise
        finally:
            first.followers = ()
        await self._settle_list(jobs)

    def _record_failure(self, first: Job, size: int, error: Exception) -> bool:
        """Pause the first message and return True if a dependency is down. Any other failure uses no attempt."""
        first.record_handler_error(error)
        if first.failure is not None and first.failure.cause is Cause.UNAVAILABLE:
            self._decide(first)
            return True
        first.failure = None
        self._state.permits.end_call(self, self._now())
        self.reporter.on_failed_list(first, size, error)
        return False

    async def _settle_list(self, jobs: list[Job]) -> None:
        following = next(iter(self._jobs[len(jobs) :]), None)
        for job in jobs:
            if job.sends:  # to a temporary destination; the inbox has stored all other sends
                await self._attempt(job, careful=False)
                await self._settle(keep=jobs[1])
            elif not await self._committer.send(job, pipelined=False, careful=False):  # the transaction is full
                await self._settle(keep=job)
                await self._committer.send(job, pipelined=False, careful=False)
        await self._settle(keep=following)
