"""A static HTTPS host that redirects each download, as GitHub's releases do: ADDRESS CERTIFICATE KEY

It serves the working directory, and lists each file that it has sent in `served`. While the file `redirect` exists, it
holds the prefix of the redirects. While `stall` exists, payloads stop after their first bytes.
"""
import http.server
import pathlib
import ssl
import sys
import time
from typing import BinaryIO


class Handler(http.server.SimpleHTTPRequestHandler):
    def do_GET(self) -> None:
        if "?" in self.path:
            return super().do_GET()
        prefix = pathlib.Path("redirect")
        self.send_response(302)
        self.send_header("Location", f"{prefix.read_text().strip() if prefix.exists() else ''}{self.path}?s={'0' * 900}")
        self.end_headers()

    def copyfile(self, source: BinaryIO, output: BinaryIO) -> None:
        if ".payload" in self.path and pathlib.Path("stall").exists():
            output.write(source.read(100))
            pathlib.Path("stalled").write_text(self.client_address[0])
            time.sleep(25)
            return
        with open("served", "a") as served:
            print(self.path.split("?")[0], file=served)
        super().copyfile(source, output)

    def log_message(self, *_: object) -> None:
        pass


server = http.server.ThreadingHTTPServer((sys.argv[1], 443), Handler)
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain(sys.argv[2], sys.argv[3])
server.socket = context.wrap_socket(server.socket, server_side=True)
server.serve_forever()
