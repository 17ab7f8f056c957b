"""The errors that real clients raise with MySQL and MongoDB are classified correctly. Run ``make databases``."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress

import aiomysql
import asyncmy
import mysql.connector
import pymongo
import pymysql
import pytest
import sqlalchemy

from agentbus._support._repeatable_errors import never_began
from tests.interop.database_servers import mongodb_server, mysql_server
from tests.support.failure_kinds import BUG, OUTAGE, raises_kind, raises_mistake


@pytest.fixture(scope="module")
def mysqld(tmp_path_factory):
    server = mysql_server(tmp_path_factory.mktemp("mysql"))
    try:
        server.start()
        with pymysql.connect(host="127.0.0.1", port=server.port, user="root", autocommit=True) as connection:
            for sql in ("CREATE DATABASE shop", "CREATE TABLE shop.orders (id INT PRIMARY KEY)"):
                connection.query(sql)
            connection.query("INSERT INTO shop.orders VALUES (1)")
        yield server
    finally:
        server.kill()


DRIVERS = ["pymysql", "aiomysql", "asyncmy", "connector", "sqlalchemy"]


@asynccontextmanager
async def connected(driver, server, password=""):
    """Yield an async function that runs SQL."""
    options = {"host": "127.0.0.1", "port": server.port, "user": "root", "password": password}
    async with AsyncExitStack() as stack:
        if driver in ("aiomysql", "asyncmy"):
            connection = await {"aiomysql": aiomysql, "asyncmy": asyncmy}[driver].connect(**options)
            stack.callback(connection.close)
            yield connection.query
            return
        if driver == "sqlalchemy":
            engine = sqlalchemy.create_engine("mysql+pymysql://", connect_args=options, poolclass=sqlalchemy.NullPool)
            connection = engine.connect()
            execute = connection.exec_driver_sql
        elif driver == "pymysql":
            connection = pymysql.connect(**options)
            execute = connection.query
        else:
            connection = mysql.connector.connect(**options)

            def execute(sql):
                connection.cursor(buffered=True).execute(sql)

        stack.callback(close_lost_connection, connection)
        yield lambda sql: asyncio.to_thread(execute, sql)


def close_lost_connection(connection):
    with suppress(pymysql.Error, mysql.connector.Error):
        connection.close()


@pytest.mark.parametrize("driver", DRIVERS)
async def test_mysql_mistakes_are_bugs(mysqld, driver):
    async with connected(driver, mysqld) as execute:
        for sql in ("SELEC 1", "SELECT * FROM shop.missing", "INSERT INTO shop.orders VALUES (1)"):
            with raises_mistake():
                await execute(sql)
        with raises_kind(BUG, "secure-file-priv"):
            await execute("SELECT 1 INTO OUTFILE '/missing/orders'")
    with raises_kind(BUG):
        async with connected(driver, mysqld, password="wrong"):
            pass


@pytest.mark.parametrize("driver", DRIVERS)
async def test_mysql_replica_and_held_lock_are_outages(mysqld, driver):
    async with connected(driver, mysqld) as holder, connected(driver, mysqld) as execute:
        await holder("SET GLOBAL super_read_only = ON")
        try:
            with raises_kind(OUTAGE, "read-only"):
                await execute("INSERT INTO shop.orders VALUES (2)")
        finally:
            await holder("SET GLOBAL read_only = OFF")
        await holder("UPDATE shop.orders SET id = 1")
        await execute("SET innodb_lock_wait_timeout = 1")
        for sql in ("SELECT * FROM shop.orders FOR UPDATE NOWAIT", "UPDATE shop.orders SET id = 1"):
            with raises_kind(OUTAGE, "[Ll]ock"):
                await execute(sql)


async def test_killed_mysql_server_is_an_outage(mysqld):
    async with AsyncExitStack() as stack:
        stack.callback(mysqld.start)
        connections = {driver: await stack.enter_async_context(connected(driver, mysqld)) for driver in DRIVERS}
        mysqld.kill()
        for driver, execute in connections.items():
            for _ in range(1 if driver == "sqlalchemy" else 2):  # A connection that is known to be lost differs.
                with raises_kind(OUTAGE) as lost:
                    await execute("SELECT 1")
                assert not never_began(lost.value)
            with raises_kind(OUTAGE) as refused:
                async with connected(driver, mysqld):
                    pass
            assert never_began(refused.value) or driver == "sqlalchemy"


@pytest.fixture
def mongod(tmp_path):
    server = mongodb_server(tmp_path)
    try:
        server.start()
        yield server
    finally:
        server.kill()


def test_mongodb_errors(mongod):
    address = f"127.0.0.1:{mongod.port}"
    with (
        closing(pymongo.MongoClient(address, directConnection=True, retryWrites=False)) as member,
        closing(pymongo.MongoClient(address, replicaSet="shop", retryWrites=False)) as client,
    ):
        with raises_kind(OUTAGE, "not primary"):
            member.shop.orders.insert_one({})
        member.admin.command("replSetInitiate", {"_id": "shop", "members": [{"_id": 0, "host": address}]})
        orders = client.shop.orders
        orders.insert_one({"_id": 1})
        with raises_mistake():
            orders.insert_one({"_id": 1})
        with raises_kind(BUG, "unknown operator"):
            orders.find_one({"_id": {"$missing": 1}})
        with client.start_session() as one, client.start_session() as other:
            one.start_transaction()
            other.start_transaction()
            orders.update_one({}, {"$set": {"by": 1}}, session=one)
            with raises_kind(OUTAGE, "onflict"):
                orders.update_one({}, {"$set": {"by": 2}}, session=other)
            with raises_kind(OUTAGE, "time limit"):
                orders.find_one_and_update({}, {"$set": {"by": 3}}, maxTimeMS=200)
        mongod.kill()
        for _ in range(2):  # The first call loses its connection, and the second finds no server.
            with raises_kind(OUTAGE) as failed, pymongo.timeout(0.5):
                orders.insert_one({})
        assert never_began(failed.value)
