# One image for the servers and the agents. Build it in the root of the repository:
#   docker build --file examples/deployment/Dockerfile --tag agentbus-app:1 .
FROM python:3.14-slim

COPY pyproject.toml README.md LICENSE /src/
COPY agentbus /src/agentbus
RUN pip install --no-cache-dir '/src[security,monitoring]' \
    && useradd --uid 10001 --user-group --no-create-home agentbus \
    && install --directory --owner agentbus --group agentbus /var/lib/agentbus

WORKDIR /app
COPY examples/deployment/app.py .

USER 10001:10001
ENV AGENTBUS_HOME=/var/lib/agentbus
# Write the command as a list. Docker runs a string in a shell, which does not forward SIGTERM.
CMD ["agentbus", "run", "--heal", "--monitor", "0.0.0.0:9464", "--log-format", "json", "app:Greeter"]
