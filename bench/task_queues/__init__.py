"""Jobs compared with the tasks of Celery, Dramatiq and Taskiq. Each system has a module with a worker and a client."""
