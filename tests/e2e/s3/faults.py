"""An HTTP proxy that makes an S3 server on loopback misbehave. A word in the key or prefix selects the fault.

While the working directory has a file named like a prefix KIND-FAULT, the requests of that kind below the prefix are
slow, denied or failing. A slow request creates the file `waiting`, and waits until the first one is gone.

usage: faults.py PORT SERVER_PORT
"""

import re
import sys
import time
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

conflicted: set[str] = set()
stored: set[str] = set()


class FaultyStore(BaseHTTPRequestHandler):
    def kind(self) -> str:
        """Returns `list`, or the method with the file's extension, as in `get-qsnap`."""
        if "list-type" in self.path:
            return "list"
        return f"{self.command.lower()}-{self.path.partition('?')[0].rpartition('.')[2]}"

    def fault(self) -> tuple[int, str] | None:
        """Returns the status and error code with which to reject the request, if any."""
        switch = re.search(rf"{self.kind()}-(slow|denied|failing)", self.path)
        while switch and Path(switch[0]).exists():
            if switch[1] != "slow":
                return (403, "AccessDenied") if switch[1] == "denied" else (500, "InternalError")
            Path("waiting").touch()
            time.sleep(0.1)
        if Path("expired").exists():
            return 400, "ExpiredToken"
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
        if "needs-checksums" in self.path and self.command == "PUT" and "x-amz-checksum-sha256" not in self.headers:
            return 400, "MissingChecksum"
        if "nested" in self.path and "list-type" in self.path and "delimiter" not in self.path:
            return 400, "ListsOtherBackups"
        if "write-once" in self.path and self.command in ("PUT", "POST") and self.path.partition("?")[0] in stored:
            return 409, "ObjectLockedByBucketPolicy"
        if (self.command == "PUT" and "?" not in self.path) or (self.command == "POST" and "uploadId" in self.path):
            stored.add(self.path.partition("?")[0])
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
        if "lists-late" in self.path and "list-type" in self.path:
            body = re.sub(rb"<Contents>.*?</Contents>", b"", body, flags=re.DOTALL)
            headers = [("Content-Length", str(len(body)))]
        self.send_response_only(status)
        for name, value in headers:
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = serve


ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), FaultyStore).serve_forever()
