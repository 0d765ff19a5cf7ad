"""Sends of SQLModel rows whose columns a flush has expired. Subclasses supply the fixture `project`."""

import json
import re
from contextlib import suppress

import pytest
import sqlalchemy
from sqlalchemy import event, func, text
from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.orm import aliased, defer, joinedload, load_only, registry, selectinload
from sqlmodel import Field, Relationship, Session, SQLModel, select

import jmsish
from jmsish.contrib import decode_row
from tests.support.app import TIMEOUT
from tests.support.scenarios.outbox.session_scenarios import handle

SOLD = {"id": 1, "stock": 99, "changed": "yes", "cost": 7, "box_id": None}
"""The row after `sell`."""


class Base(SQLModel, registry=registry()):
    pass


class Article(Base, table=True):
    __mapper_args__ = {"eager_defaults": False}  # as on MySQL, whose INSERT returns nothing

    id: int = Field(primary_key=True)
    stock: int = 100
    changed: str | None = Field(None, sa_column_kwargs={"server_default": "no", "onupdate": text("'yes'")})
    cost: int = 7
    box_id: int | None = Field(None, foreign_key="article.id")
    contents: list[Article] = Relationship()


def send(value):
    return json.loads(jmsish.TextMessage.from_json(value).text)


def sell(db, *options):
    article = db.scalars(select(Article).where(Article.id == 1).options(*options)).unique().one()
    article.stock = Article.stock - 1
    db.flush()
    return article


def without(*names):
    return {name: value for name, value in SOLD.items() if name not in names}


def read_cure(error):
    """Return the columns that an error advises to refresh."""
    return re.findall(r"'(\w+)'", str(error).partition("refresh(row, ")[2])


def in_commit_hook(db, article):
    sent = []
    event.listen(db, "after_commit", lambda _: sent.append(send(article)), once=True)
    db.commit()
    return sent[0]


def between_transactions(db, article):
    db.commit()
    try:
        return send(article)
    finally:
        assert not db.in_transaction()


def after_the_session(db, article):
    db.close()
    return send(article)


def after_a_delete(db, article):
    db.execute(text("DELETE FROM article"))
    return send(article)


def after_a_failure(db, article):
    """PostgreSQL refuses any query in the failed transaction, and SQLite one for the missing table."""
    db.execute(text("ALTER TABLE article RENAME TO hidden"))
    with suppress(sqlalchemy.exc.DBAPIError):
        db.execute(text("SELECT * FROM article"))
    return send(article)


class _CommonScenarios:
    @pytest.fixture(autouse=True)
    def _articles(self, project):
        Base.metadata.create_all(project.engine)
        with Session(project.engine) as db, db.begin():
            db.add(Article(id=1, contents=[Article(id=2)]))
        yield
        Base.metadata.drop_all(project.engine)

    @pytest.mark.parametrize("ending", ["return", "commit"])
    def test_reply_under_the_inbox_has_what_the_last_flush_computes(self, project, broker, ending):
        worker = project.worker(broker.url)

        @worker.listener("sales", middleware=[project.inbox], max_attempts=1, reply_errors=True)
        def reply(message, context):
            article = context.state["db"].get(Article, 1)
            article.stock = Article.stock - 1
            if ending == "commit":
                context.state["db"].commit()
            return article

        with worker, jmsish.JMSTemplate(broker.url) as jms:
            assert jms.request("sales", "1", timeout=TIMEOUT).json() == SOLD

    def handle_sale(self, project, broker, finish):
        """Change a row under the inbox, call `finish(article, context)`, and return the bodies of the sends."""

        def work(context):
            article = context.state["db"].get(Article, 1)
            article.stock = Article.stock - 1
            finish(article, context)

        project.pretend_relay()
        assert handle(project, broker, project.inbox, work, max_attempts=1).processed == 1
        return [decode_row(row).json() for row in project.stored_rows()]

    def test_row_can_be_sent_after_the_handlers_own_commit(self, project, broker):
        def commit_and_send(article, context):
            context.state["db"].commit()
            context.send("stock", json=article)

        assert self.handle_sale(project, broker, commit_and_send) == [SOLD]

    def test_row_can_be_sent_from_a_commit_hook_under_the_inbox(self, project, broker):
        def send_later(article, context):
            event.listen(context.state["db"], "after_commit", lambda _: context.send("stock", json=article))

        assert self.handle_sale(project, broker, send_later) == [SOLD]

    def test_before_commit_listener_under_the_inbox_sees_the_unflushed_changes(self, project, broker):
        def announce_changes(article, context):
            db = context.state["db"]
            event.listen(db, "before_commit", lambda _: context.send("stock", json=len(db.dirty)), once=True)
            db.commit()

        assert self.handle_sale(project, broker, announce_changes) == [1]

    def test_handler_without_a_commit_or_hook_reloads_no_row(self, project, broker):
        articles = []
        self.handle_sale(project, broker, lambda article, context: articles.append(article))
        assert "changed" in sqlalchemy.inspect(articles[0]).expired_attributes


class RowScenarios(_CommonScenarios):
    @pytest.fixture
    def db(self, project):
        with Session(project.engine, expire_on_commit=False) as db:
            yield db

    def test_open_transaction_loads_the_columns_without_a_flush(self, db, caplog):
        article = sell(db)
        article.cost = 8
        assert send(article) == SOLD | {"cost": 8}
        assert article in db.dirty
        assert not caplog.records

    def test_outbox_stores_whole_rows(self, project, db):
        project.outbox.send(db, "stock", json=[sell(db)])
        db.commit()
        assert decode_row(project.stored_rows()[0]).json() == [SOLD]

    @pytest.mark.parametrize(
        "moment", [in_commit_hook, between_transactions, after_the_session, after_a_delete, after_a_failure]
    )
    def test_row_that_cannot_be_loaded_is_refused_with_a_cure(self, project, moment):
        with Session(project.engine, expire_on_commit=False) as db, pytest.raises(jmsish.MessageFormatError) as refusal:
            moment(db, sell(db))
        project.sql("UPDATE article SET stock = 100")
        with Session(project.engine, expire_on_commit=False) as db:
            db.refresh(article := sell(db), read_cure(refusal.value))
            assert moment(db, article) == SOLD

    @pytest.mark.parametrize(
        ("options", "left_out"),
        [
            ([defer(Article.cost)], ["cost"]),
            ([defer(Article.changed, raiseload=True)], ["changed"]),
            ([load_only(Article.stock)], ["changed", "cost", "box_id"]),
            ([selectinload(Article.contents)], []),
            ([joinedload(Article.contents).load_only(Article.cost)], []),
        ],
    )
    def test_only_the_columns_that_the_query_has_left_out_stay_out(self, db, options, left_out):
        article = sell(db, *options)
        assert send(article) == without(*left_out)
        db.expire_on_commit = True
        db.commit()
        article.stock = 99
        assert send(article) == without(*left_out)
        db.commit()
        db.refresh(article)
        assert send(article) == without(*left_out)

    @pytest.mark.parametrize("way", ["relationship", "alias"])
    def test_column_that_is_left_out_stays_out_after_the_database_has_computed_it(self, db, way):
        if way == "alias":
            alias = aliased(Article)
            article = db.scalar(select(alias).where(alias.id == 2).options(defer(alias.cost)))
        else:
            (article,) = db.get(Article, 1, options=[selectinload(Article.contents).defer(Article.cost)]).contents
        for _ in range(2):
            article.cost = func.abs(-8)
            db.flush()
            assert send(article) == {"id": 2, "stock": 100, "changed": "yes", "box_id": 1}

    def test_column_that_is_left_out_of_a_row_that_the_session_knows_stays_out(self, db):
        known = db.get(Article, 1)
        db.expire(known)
        assert send(sell(db, defer(Article.cost))) == without("cost")

    def test_listener_of_a_flush_sends_whole_rows(self, db):
        sent = []
        event.listen(db, "after_flush", lambda *_: sent.extend(map(send, [*db.new, *db.dirty])))
        with db.no_autoflush:
            db.add(Article(id=3))
            sell(db)
        assert sent == [SOLD | {"id": 3, "stock": 100, "changed": "no"}, SOLD]


class AsyncRowScenarios(_CommonScenarios):
    """The project has an `AsyncEngine`."""

    def test_row_of_an_async_session_is_refused_with_a_cure(self, project):
        async def work():
            async with AsyncSession(project.app_engine) as db:
                article = await db.run_sync(sell)
                with pytest.raises(jmsish.MessageFormatError) as refusal:
                    send(article)
                await db.refresh(article, read_cure(refusal.value))
                return send(article)

        assert project.run(work()) == SOLD
