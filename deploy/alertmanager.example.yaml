# Example for Alertmanager: who is told of which alert, and when. Replace keys and addresses.
#
# - A ticket goes to the team by mail, and can wait for the next working day.
# - A page wakes the person on call at once. If it still fires after 15 minutes, it wakes a second person. A silence
#   stops that while someone works on it: `amtool silence add alertname=AnabranchCallsFail region=eu`.
global:
  smtp_smarthost: mail.example.com:587
  smtp_from: alerts@example.com

route:
  receiver: team
  # Alerts of one region come as one message.
  group_by: [installation, region]
  group_wait: 30s
  group_interval: 5m
  repeat_interval: 1d
  routes:
    - matchers: [severity="page"]
      receiver: on-call
      group_wait: 10s
      repeat_interval: 1h
      continue: true
    # The first message of a group waits for `group_wait`, and is not sent if the alerts have ended by then.
    - matchers: [severity="page"]
      receiver: second-on-call
      group_wait: 15m
      repeat_interval: 1h
      continue: true
    - matchers: [severity=~"page|ticket"]
      receiver: team

inhibit_rules:
  # A page says the same as the ticket of that name.
  - source_matchers: [severity="page"]
    target_matchers: [severity="ticket"]
    equal: [alertname, installation, region, node, to, method]
  # If a region does not serve, these are only consequences.
  - source_matchers: [alertname="AnabranchRegionNotServing"]
    target_matchers: [alertname=~"Anabranch(CallsFail|NodeNotServing|LeaderChanges|AppendsSlow)"]
    equal: [installation, region]

receivers:
  - name: on-call
    pagerduty_configs:
      - routing_key: KEY-OF-THE-FIRST-SCHEDULE
        description: &summary '{{ .GroupLabels.installation }}: {{ range .Alerts.Firing }}{{ .Annotations.summary }}. {{ end }}'
        details: &details {runbooks: '{{ range .Alerts.Firing }}{{ .Annotations.runbook_url }} {{ end }}'}
  - name: second-on-call
    pagerduty_configs:
      - routing_key: KEY-OF-THE-SECOND-SCHEDULE
        description: *summary
        details: *details
  - name: team
    email_configs:
      - to: team@example.com
        send_resolved: true
