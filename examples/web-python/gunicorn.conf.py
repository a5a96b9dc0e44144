"""gunicorn reads this file from its working directory."""

wsgi_app = "app:web"


def post_worker_init(_worker: object) -> None:
    """Starts the thread in each worker, because a fork copies no threads."""
    from app import start_scheduler  # pyright: ignore[reportMissingImports, reportUnknownVariableType]

    start_scheduler()
