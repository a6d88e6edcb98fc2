"""An HTTP proxy that makes an S3 server on loopback misbehave. A word in the key or prefix selects the fault.

usage: faults.py PORT SERVER_PORT
"""

import sys
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

conflicted: set[str] = set()


class FaultyStore(BaseHTTPRequestHandler):
    def fault(self) -> tuple[int, str] | None:
        """Returns the status and error code with which to reject the request, if any."""
        is_conditional = "If-None-Match" in self.headers
        if "conflicts" in self.path and self.path.endswith(".qlog") and is_conditional and self.path not in conflicted:
            conflicted.add(self.path)
            return 409, "ConditionalRequestConflict"
        if ("rejects-conditions" in self.path and is_conditional) or "?delete" in self.path:
            return 501, "NotImplemented"
        if "denies-lists" in self.path and "list-type" in self.path:
            return 403, "AccessDenied"
        if "other-region" in self.path:
            return 301, "PermanentRedirect"
        return None

    def serve(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if "ignores-conditions" in self.path:
            del self.headers["If-None-Match"]
        if "truncates" in self.path and "partNumber" in self.path:
            body = body[:-1]
            del self.headers["Content-Length"]
        if fault := self.fault():
            status, headers = fault[0], []
            body = f'<?xml version="1.0"?>\n<Error><Code>{fault[1]}</Code></Error>'.encode()
        else:
            server = HTTPConnection("127.0.0.1", int(sys.argv[2]))
            server.request(self.command, self.path, body, dict(self.headers))
            response = server.getresponse()
            status, headers, body = response.status, response.getheaders(), response.read()
        self.send_response_only(status)
        for name, value in headers:
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = serve


ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), FaultyStore).serve_forever()
