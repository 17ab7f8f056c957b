# Prometheus alert rules for agentbus. Add this file to `rule_files`.
groups:
  - name: agentbus
    rules:
      - alert: AgentbusDisconnected
        expr: agentbus_node_connected == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot reach the broker."

      - alert: AgentbusAgentGivenUp
        expr: agentbus_agents{state="failed"} > 0
        labels: {severity: critical}
        annotations:
          summary: "Supervision has given up {{ $labels.agent_class }} on {{ $labels.instance }}."

      - alert: AgentbusAgentRestarts
        expr: increase(agentbus_restarts_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.agent_class }} on {{ $labels.instance }} fails and is restarted."

      # The rate of failures is more than twice the rate of the hour before.
      - alert: AgentbusHandlersFail
        expr: |
          rate(agentbus_messages_total{outcome="failed"}[5m])
          > 2 * (
            rate(agentbus_messages_total{outcome="failed"}[1h] offset 15m)
            or 0 * agentbus_messages_total{outcome="failed"}
          )
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.agent_class }}.{{ $labels.behavior }} on {{ $labels.instance }} fails more than usual."

      - alert: AgentbusMessagesDropped
        expr: increase(agentbus_messages_total{outcome="dropped"}[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.agent_class }}.{{ $labels.behavior }} on {{ $labels.instance }} drops messages."

      - alert: AgentbusQueueGrows
        expr: deriv(agentbus_queued_messages[5m]) > 0 and agentbus_queued_messages > 10
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The mailboxes of {{ $labels.agent_class }} on {{ $labels.instance }} keep growing."

      # All members of a durable name report the same backlog.
      - alert: AgentbusBacklogGrows
        expr: |
          max by (job, durable) (deriv(agentbus_durable_waiting_events[5m])) > 0
          and max by (job, durable) (agentbus_durable_waiting_events) > 10
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The backlog of {{ $labels.durable }} keeps growing."

      - alert: AgentbusEventsRetried
        expr: max by (job, durable) (agentbus_durable_retrying_events) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Events of {{ $labels.durable }} have been retried for 15 minutes."

      - alert: AgentbusDeadLetters
        expr: increase(agentbus_dead_letters_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.agent_class }}.{{ $labels.behavior }} has new dead letters. Run: agentbus dead ls"

      - alert: AgentbusEventsLost
        expr: agentbus_lost_events_total > 0
        labels: {severity: critical}
        annotations:
          summary: "The stream dropped events before {{ $labels.agent_class }}.{{ $labels.behavior }} handled them."

      - alert: AgentbusToolFails
        expr: rate(agentbus_tool_failures_total[5m]) / rate(agentbus_tool_calls_total[5m]) > 0.2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "More than 20% of the calls of the tool {{ $labels.tool }} fail."

      - alert: AgentbusModelFails
        expr: rate(agentbus_model_failures_total[5m]) / rate(agentbus_model_calls_total[5m]) > 0.2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "More than 20% of the calls of the model {{ $labels.model }} fail."
