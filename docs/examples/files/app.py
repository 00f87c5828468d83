"""A file drop: PUT /NAME stores a file, GET /NAME returns it, and GET / lists all with their checksums."""

import hashlib
import os
import time
from contextlib import closing
from pathlib import Path
from typing import Any

import psycopg2
from flask import Flask, Response, abort, request, send_from_directory
from werkzeug.utils import secure_filename

TITLE: str = "Files"
UPLOADS: Path = Path("/uploads")
# The previous release keeps running on the new schema, also after a rollback. So a migration only adds.
MIGRATIONS: list[str] = [
    "CREATE TABLE IF NOT EXISTS files (name text PRIMARY KEY, sha256 text, stored timestamptz DEFAULT now())",
]

app: Flask = Flask(__name__)
app.config["MAX_CONTENT_LENGTH"] = 16 << 20


def query(statement: str, *values: str) -> list[tuple[Any, ...]]:
    password = Path("/run/secrets/db-password").read_text().strip()
    connection = psycopg2.connect(host="db", user="postgres", password=password)
    with closing(connection), connection, connection.cursor() as cursor:
        cursor.execute(statement, values)
        return cursor.fetchall() if cursor.description else []


@app.get("/")
def index() -> Response:
    rows = query("SELECT name, coalesce(sha256, 'pending') FROM files ORDER BY name")
    return Response("".join([f"{TITLE}\n", *(f"{name} {digest}\n" for name, digest in rows)]), mimetype="text/plain")


@app.get("/<name>")
def download(name: str) -> Response:
    return send_from_directory(UPLOADS, name, as_attachment=True)


@app.put("/<name>")
def upload(name: str) -> Response:
    if name != secure_filename(name):
        abort(400, "expected a name of letters, digits, dots, dashes and underscores")
    # Several replicas share the volume, so a file appears at once or not at all.
    temporary = UPLOADS / f".{os.urandom(8).hex()}"
    temporary.write_bytes(request.get_data())
    temporary.replace(UPLOADS / name)
    query("INSERT INTO files (name) VALUES (%s) ON CONFLICT (name) DO UPDATE SET sha256 = NULL, stored = now()", name)
    return Response(status=201)


@app.cli.command()
def migrate() -> None:
    for statement in MIGRATIONS:
        query(statement)


@app.cli.command()
def work() -> None:
    while True:
        for (name,) in query("SELECT name FROM files WHERE sha256 IS NULL"):
            digest = hashlib.sha256((UPLOADS / name).read_bytes()).hexdigest()
            query("UPDATE files SET sha256 = %s WHERE name = %s", digest, name)
        time.sleep(1)


@app.cli.command()
def expire() -> None:
    for (name,) in query("DELETE FROM files WHERE stored < now() - interval '30 days' RETURNING name"):
        (UPLOADS / name).unlink(missing_ok=True)
