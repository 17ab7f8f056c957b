"""The errors that real clients raise with PostgreSQL and Redis are classified correctly. Run ``make databases``."""

import asyncio
import subprocess
from contextlib import AsyncExitStack, asynccontextmanager, closing

import asyncpg
import psycopg
import psycopg2
import psycopg2.pool
import psycopg_pool
import pytest
import redis
import sqlalchemy
from sqlalchemy.ext.asyncio import create_async_engine

from bench import database_outage
from harness.nats_server import free_port
from harness.postgres import running_postgres
from harness.waiting import until
from tests.support.failure_kinds import BUG, OUTAGE, raises_kind, raises_mistake


@pytest.fixture(scope="module")
def server():
    with running_postgres() as server:
        yield server


@pytest.fixture
def restarted(server):
    yield
    server.stop()
    (server.data / "standby.signal").unlink(missing_ok=True)
    server.start()


@pytest.fixture(params=["psycopg", "psycopg2", "asyncpg", "sqlalchemy+psycopg", "sqlalchemy+asyncpg"])
def connect(request):
    """Return a context manager that connects to a URL, and yields an async function that runs SQL."""

    @asynccontextmanager
    async def connect(url):
        async with AsyncExitStack() as stack:
            if request.param == "psycopg":
                connection = await psycopg.AsyncConnection.connect(url)
                stack.push_async_callback(connection.close)
                yield connection.execute
            elif request.param == "psycopg2":
                connection = stack.enter_context(closing(psycopg2.connect(url)))
                yield lambda sql: asyncio.to_thread(connection.cursor().execute, sql)
            elif request.param == "asyncpg":
                connection = await asyncpg.connect(url)
                stack.callback(connection.terminate)
                yield connection.execute
            else:
                driver = request.param.removeprefix("sqlalchemy")
                engine = create_async_engine(url.replace("://", f"{driver}://"), pool_size=1)
                stack.push_async_callback(engine.dispose)

                async def execute(sql):
                    async with engine.begin() as connection:
                        await connection.exec_driver_sql(sql)

                await execute("SELECT 1")
                yield execute

    return connect


async def assert_cannot_connect(connect, url, kind, match=None):
    with raises_kind(kind, match):
        async with connect(url):
            pass


@pytest.mark.parametrize("sql", ["SELEC 1", "SELECT * FROM missing", "SELECT 1 / 0", "SELECT repeat('ab', 1000000000)"])
async def test_wrong_sql_is_a_bug(server, connect, sql):
    async with connect(server.url()) as execute:
        with raises_kind(BUG):
            await execute(sql)


@pytest.mark.parametrize("values", ["(1), (1)", "(1 / 0)", "(missing)"])
async def test_rejected_statement_is_a_mistake(server, connect, values):
    async with connect(server.url()) as execute:
        await execute("CREATE TEMPORARY TABLE orders (id int PRIMARY KEY)")
        with raises_mistake():
            await execute(f"INSERT INTO orders VALUES {values}")


async def test_rejected_login_is_a_bug(server, connect):
    await assert_cannot_connect(connect, server.url(password="wrong"), BUG, "authentication failed")
    await assert_cannot_connect(connect, f"{server.url()}_missing", BUG, "does not exist")


@pytest.mark.parametrize("limit", ["lock_timeout", "statement_timeout"])
async def test_held_lock_is_an_outage(server, connect, limit):
    async with connect(server.url()) as holder, connect(server.url()) as execute:
        await holder("SELECT pg_advisory_lock(1)")
        await execute(f"SET {limit} = 200")
        with raises_kind(OUTAGE, "timeout"):
            await execute("SELECT pg_advisory_lock(1)")


@pytest.mark.parametrize("mode", ["fast", "immediate"])
async def test_stopped_server_is_an_outage(server, connect, restarted, mode):
    async with connect(server.url()) as idle, connect(server.url()) as busy:
        query = asyncio.ensure_future(busy("SELECT pg_sleep(60)"))
        await asyncio.to_thread(server.stop, mode)
        with raises_kind(OUTAGE):
            await query
        for execute in (idle, idle, busy):  # A connection that is known to be closed raises another error.
            with raises_kind(OUTAGE):
                await execute("SELECT 1")
    await assert_cannot_connect(connect, server.url(), OUTAGE)
    await assert_cannot_connect(connect, f"postgresql:///postgres?host={server.folder}&port={server.port}", OUTAGE)


async def test_server_that_shuts_down_or_starts_up_is_an_outage(server, connect, restarted):
    with closing(psycopg.connect(server.url())):
        server.stop("smart")
        await until(lambda: "stopping" in (server.data / "postmaster.pid").read_text())
        await assert_cannot_connect(connect, server.url(), OUTAGE, "shutting down")
        server.stop()
    (server.data / "standby.signal").touch()  # The server stays in recovery.
    server.start("-c hot_standby=off")
    await assert_cannot_connect(connect, server.url(), OUTAGE, "starting up|accepting connections")


async def test_standby_is_an_outage(server, connect, restarted):
    server.stop()
    (server.data / "standby.signal").touch()
    server.start()
    async with connect(server.url()) as execute:
        with raises_kind(OUTAGE, "read-only"):
            await execute("CREATE TABLE orders (id int)")


@pytest.mark.parametrize(
    ("message", "kind"),
    [
        ("server login has been failing, try again later (server_login_retry)", OUTAGE),
        ("query_wait_timeout", OUTAGE),
        ("SASL authentication failed", BUG),
    ],
)
async def test_errors_with_the_code_of_pgbouncer(server, connect, message, kind):
    async with connect(server.url()) as execute:
        with raises_kind(kind):
            await execute(f"DO $$ BEGIN RAISE '{message}' USING ERRCODE = '08P01'; END $$")


def test_missing_parameter_is_a_bug_although_it_has_the_code_of_pgbouncer(server):
    with psycopg.connect(server.url()) as connection, raises_kind(BUG, "bind message"):
        psycopg.RawCursor(connection).execute("SELECT $1::int, $2::int", [1])


async def test_exhausted_pool_is_an_outage(server):
    with psycopg_pool.ConnectionPool(server.url(), min_size=1) as pool, pool.connection(), raises_kind(OUTAGE):
        pool.getconn(timeout=0.01)
    with raises_kind(BUG, "closed"):
        pool.getconn()
    async with asyncpg.create_pool(server.url(), min_size=1, max_size=1) as pool, pool.acquire():
        with raises_kind(OUTAGE):
            await pool.acquire(timeout=0.01)
    engine = sqlalchemy.create_engine(server.url("postgresql+psycopg"), pool_size=1, max_overflow=0, pool_timeout=0.01)
    with engine.connect(), raises_kind(OUTAGE):
        engine.connect()
    engine.dispose()


def test_psycopg2_pool_errors(server):
    pool = psycopg2.pool.SimpleConnectionPool(1, 1, server.url())
    pool.getconn()
    with raises_kind(OUTAGE):
        pool.getconn()
    pool.closeall()
    with raises_kind(BUG):
        pool.getconn()


@pytest.mark.parametrize("option", ["sslmode", "target_session_attrs", "keepalives"])
def test_wrong_connection_option_is_a_bug(server, option):
    for driver in (psycopg, psycopg2):
        with raises_kind(BUG):
            driver.connect(server.url(), **{option: "wrong"})


async def test_database_that_accepts_no_connections_is_an_outage(server, connect):
    await assert_cannot_connect(connect, f"{server.url().rpartition('/')[0]}/template0", OUTAGE, "not currently")


async def test_asyncpg_connection_that_its_pool_took_back(server):
    async with asyncpg.create_pool(server.url(), min_size=1) as pool:
        with raises_kind(OUTAGE):
            async with pool.acquire() as connection, connection.transaction():
                await connection.execute("SELECT pg_terminate_backend(pg_backend_pid())")
        with raises_kind(BUG, "released"):
            await connection.execute("SELECT 1")


def test_redis_errors(tmp_path):
    port = free_port()
    command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--requirepass", "right"]
    with (
        subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True) as process,
        redis.Redis("127.0.0.1", port, password="right", retry=None, socket_timeout=1) as client,
        redis.Redis("127.0.0.1", port, password="wrong", retry=None) as stranger,
    ):
        try:
            assert any("Ready to accept" in line for line in process.stdout)
            with raises_kind(BUG, "password"):
                stranger.ping()
            with raises_kind(BUG, "unknown command"):
                client.execute_command("MISSING")
            with client.lock("a"), raises_kind(OUTAGE), client.lock("a", blocking=False):
                pass
            with raises_kind(BUG, "Cannot release"):
                client.lock("a").release()
            with raises_kind(OUTAGE, "no longer owned"), client.lock("a"):
                client.delete("a")
            with raises_kind(OUTAGE, "Timeout"):
                client.execute_command("BLPOP", "empty", 5)
            client.config_set("min-replicas-to-write", 1)
            with raises_kind(OUTAGE, "replicas"):
                client.set("a", 1)
            client.config_set("min-replicas-to-write", 0)
            client.replicaof("127.0.0.1", free_port())
            with raises_kind(OUTAGE, "read only replica"):
                client.set("a", 1)
            with raises_kind(OUTAGE, "read only replica"):
                client.pipeline().set("a", 1).execute()
            client.config_set("replica-serve-stale-data", "no")
            with raises_kind(OUTAGE, "MASTER is down"):
                client.get("a")
        finally:
            process.kill()
        process.wait()
        with raises_kind(OUTAGE):
            client.ping()


async def test_durable_handlers_wait_out_a_stopped_server(server):
    assert await database_outage.measure(server, "psycopg", orders=20, outage_s=6.0)
