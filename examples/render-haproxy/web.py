"""A web server that knows nothing of d-engine, and responds with its name. Usage: web.py NAME HOST PORT."""

import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Handler(BaseHTTPRequestHandler):
    """Serves every path alike."""

    # A response leaves in one piece: HAProxy cannot retry a request whose response was cut off.
    wbufsize = -1

    def do_GET(self) -> None:
        """Responds with the name of this instance."""
        body = f"{sys.argv[1]}\n".encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


ThreadingHTTPServer((sys.argv[2], int(sys.argv[3])), Handler).serve_forever()
