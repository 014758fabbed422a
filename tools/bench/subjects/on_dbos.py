"""The workloads of entities.py as workflows of DBOS, behind FastAPI.

A read is a plain transaction. With --plain, so is every change but the relay.
"""
import contextlib
import sys
from collections.abc import AsyncIterator
from typing import Any

import anyio.to_thread
import uvicorn
from dbos import DBOS, SQLAlchemyDatasource
from fastapi import FastAPI
from sqlalchemy import text

ITEMS = 2000
DATABASE = "postgresql+psycopg://bench@127.0.0.1:5432/postgres"
# Each has a connection in both pools. With FastAPI's default of 40, a workflow takes more processor time.
THREADS = 8

DBOS(config={"name": "bench", "system_database_url": DATABASE, "sys_db_pool_size": THREADS, "enable_otlp": False,
             "log_level": "WARNING"})
source = SQLAlchemyDatasource.create(DATABASE, engine_kwargs={"pool_size": THREADS})
workflow = (lambda function: function) if "--plain" in sys.argv else DBOS.workflow()


@contextlib.asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    anyio.to_thread.current_default_thread_limiter().total_tokens = THREADS
    yield


app = FastAPI(lifespan=lifespan)


# Under the default, SERIALIZABLE, writers of one row would abort each other.
@source.transaction(isolation_level="READ COMMITTED")
def execute(statement: str, **values: object) -> Any:
    """Runs a statement, and returns the first value of its result, if it has one."""
    result = source.sql_session().connection().execute(text(statement), values)
    return result.scalar() if result.returns_rows else None


@app.post("/Counter/{key}/add")
@workflow
def add(key: str, body: dict[str, int]) -> Any:
    return execute("INSERT INTO counters VALUES (:key, :by) ON CONFLICT (key) "
                   "DO UPDATE SET count = counters.count + :by RETURNING count", key=key, by=body["by"])


@app.post("/Counter/{key}/get")
def get_count(key: str) -> Any:
    return execute("SELECT count FROM counters WHERE key = :key", key=key) or 0


@app.post("/Catalogue/{key}/fill")
@workflow
def fill(key: str) -> None:
    execute("INSERT INTO items SELECT :key, generate_series(0, :last), :value", key=key, last=ITEMS - 1, value=f"{0:64}")


@app.post("/Catalogue/{key}/change")
@workflow
def change(key: str, body: dict[str, int]) -> None:
    number = body["number"]
    execute("UPDATE items SET value = :value WHERE key = :key AND item = :item",
            key=key, item=number % ITEMS, value=f"{number:64}")


@app.post("/Catalogue/{key}/get")
def get_item(key: str, body: dict[str, int]) -> Any:
    return execute("SELECT value FROM items WHERE key = :key AND item = :item", key=key, item=body["number"] % ITEMS)


@app.post("/Front/{key}/relay")
@DBOS.workflow()
def relay(key: str, body: dict[str, int]) -> Any:
    return add(key, body)


if __name__ == "__main__":
    DBOS.launch()
    execute("CREATE TABLE counters (key text PRIMARY KEY, count bigint)")
    execute("CREATE TABLE items (key text, item integer, value text, PRIMARY KEY (key, item))")
    uvicorn.run(app, host="127.0.0.1", port=8080, log_level="warning")
