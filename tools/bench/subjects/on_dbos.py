"""The workloads of entities.py as workflows of DBOS, behind FastAPI.

A read is a plain transaction. With --plain, so is every change but the relay.
"""
import contextlib
import json
import os
import sys
from collections.abc import AsyncIterator
from typing import Any

import anyio.to_thread
import uvicorn
from dbos import DBOS, SQLAlchemyDatasource
from fastapi import Depends, FastAPI, HTTPException, Request
from sqlalchemy import text

ITEMS = 2000
LINES = 20
TITLE = "Darjeeling, first flush, loose leaves, 250 g"
USERS = {"Bearer tulip": "ann"}
HAS_HOOK = os.environ.get("BENCH_VARIANT") == "hook"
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


async def authorize(request: Request) -> None:
    if request.headers.get("Authorization") not in USERS:
        raise HTTPException(403, "please log in")


app = FastAPI(lifespan=lifespan, dependencies=[Depends(authorize)] if HAS_HOOK else [])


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


@app.post("/Cart/{key}/fill")
@workflow
def fill_cart(key: str) -> None:
    lines = [{"article": f"tea-{line:04}", "title": TITLE, "count": 1, "price": 2.5} for line in range(LINES)]
    execute("INSERT INTO carts VALUES (:key, CAST(:lines AS jsonb))", key=key, lines=json.dumps(lines))


@app.post("/Cart/{key}/add")
@workflow
def add_to_cart(key: str, body: dict[str, int]) -> Any:
    return execute("UPDATE carts SET lines = jsonb_set(lines, '{0,count}', to_jsonb(lines[0]['count']::bigint + :by)) "
                   "WHERE key = :key RETURNING lines[0]['count']", key=key, by=body["by"])


@app.post("/Cart/{key}/get")
def get_from_cart(key: str) -> Any:
    return execute("SELECT lines[0]['count'] FROM carts WHERE key = :key", key=key)


@app.post("/Catalogue/{key}/fill")
@workflow
def fill(key: str) -> None:
    execute("INSERT INTO items SELECT :key, generate_series(0, :last), :value", key=key, last=ITEMS - 1, value=f"{1:64}")


@app.post("/Catalogue/{key}/change")
@workflow
def change(key: str, body: dict[str, int]) -> None:
    number = body["number"]
    execute("UPDATE items SET value = :value WHERE key = :key AND item = :item",
            key=key, item=number % ITEMS, value=f"{number:64}")


@app.post("/Catalogue/{key}/update")
@workflow
def update(key: str, body: dict[str, int]) -> None:
    execute("UPDATE items SET value = lpad((value::bigint + 1)::text, 64) WHERE key = :key AND item = :item",
            key=key, item=body["number"] % ITEMS)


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
    execute("CREATE TABLE carts (key text PRIMARY KEY, lines jsonb)")
    execute("CREATE TABLE items (key text, item integer, value text, PRIMARY KEY (key, item))")
    uvicorn.run(app, host="127.0.0.1", port=8080, log_level="warning")
