# Alerts on the metrics of godwit-metrics(7). alerts_test.yml has a case that fires and one that must not for each.
groups:
  - name: godwit
    rules:
      - alert: GodwitDaemonDown
        expr: up{job="godwit"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer; its engines get no new versions and its gates may be gone."
          remedy: >-
            Read journalctl -u godwitd there, and run godwit doctor. If godwit health shows it well, check
            monitor.listen and the firewall.

      - alert: GodwitDaemonRestarting
        expr: changes(process_start_time_seconds{job="godwit"}[15m]) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps starting again."
          remedy: >-
            The last lines before each start in journalctl -u godwitd say why; the kernel's log tells if memory ran out.

      - alert: GodwitEnginePoisoned
        expr: godwit_engines{state="poisoned"} > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "An engine on {{ $labels.instance }} cannot prove its weights, serves nothing, and has not recovered by itself."
          remedy: >-
            godwit status names the tensor. Restart the engine; if it recurs, test that GPU's memory.

      - alert: GodwitNotReady
        expr: godwit_ready == 0 unless godwit_draining == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} takes no requests, and nobody drained it."
          remedy: >-
            Its /readyz says why. Start the engine, or read in godwit status why it was refused.

      - alert: GodwitVersionBehind
        expr: |
          godwit_policy_version{state="served"}
          < ignoring (state) min_over_time(godwit_policy_version{state="seen"}[5m])
          or godwit_policy_chain_length unless ignoring (state) godwit_policy_version{state="served"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is more than five minutes behind on {{ $labels.policy }}."
          remedy: >-
            godwit ledger shows the step at which versions stop; godwit health says what the host waits for.

      - alert: GodwitHeadStale
        expr: count by (policy, region) (godwit_policy_stale == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} hosts in {{ $labels.region }} hear nothing fresh of {{ $labels.policy }}."
          remedy: >-
            In all regions, look at the trainer host's daemon and release key with godwit seed status. In one, run
            godwit doctor there for links and clock.

      - alert: GodwitMembersLost
        expr: |
          min by (region) (godwit_members{state="dead"})
          > 0.1 * max by (region) (sum without (state) (godwit_members{state!="left"}))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "All hosts in {{ $labels.region }} have lost over a tenth of the mesh."
          remedy: >-
            godwit health names them. If whole regions are missing, check the control and bulk ports between them with
            godwit doctor.

      - alert: GodwitWeightsDamaged
        expr: increase(godwit_verify_failures_total{stage="weights"}[15m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "Weights on {{ $labels.instance }} did not match their signed fingerprint."
          remedy: >-
            The log names the tensor. Check which checkpoint the engine loaded, what else writes its weights, and the
            memory. Distrust its rollouts since the last good check.

      - alert: GodwitVerificationFailing
        expr: increase(godwit_verify_failures_total{stage!="weights"}[15m]) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps refusing what it is sent ({{ $labels.stage }})."
          remedy: >-
            The log says why. Compare clocks and godwit_root_version across hosts; put out a host that sends bad pieces
            with godwit mesh revoke.

      - alert: GodwitPublishFailing
        expr: increase(godwit_publish_failures_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "A version of {{ $labels.policy }} was not published."
          remedy: >-
            godwit seed status on {{ $labels.instance }} has the error. Mend that and publish again.

      - alert: GodwitApplyFailing
        expr: increase(godwit_apply_failures_total[15m]) > 3
        labels: {severity: warning}
        annotations:
          summary: "Versions keep failing to come into service on {{ $labels.instance }}."
          remedy: >-
            godwit ledger has the error of each. Usual causes are an engine that does not pause in time, and too little
            memory to stage.

      - alert: GodwitPausesLong
        expr: rate(godwit_pause_seconds_sum[15m]) / rate(godwit_pause_seconds_count[15m]) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Commits pause the engines of {{ $labels.instance }} for over a second."
          remedy: >-
            An island pauses as long as its slowest rank; look for a starved host in it, and at
            godwit_patch_changed_ratio.

      - alert: GodwitGateRefusing
        expr: |
          sum without (why) (rate(godwit_gate_refused_total{why!="down"}[5m]))
          > 0.1 * rate(godwit_gate_admitted_total[5m])
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A gate of {{ $labels.instance }} refuses more than one request for every ten that it admits."
          remedy: >-
            See the label why of godwit_gate_refused_total. For not_yet raise gate.wait, for full gate.waiting or
            gate.requests; never means that clients ask for past versions.

      - alert: GodwitEngineFailing
        expr: rate(godwit_gate_engine_failures_total[5m]) > 0.01 * rate(godwit_gate_admitted_total[5m])
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "An engine of {{ $labels.instance }} fails over 1 % of its replies."
          remedy: >-
            Take a trace_id from the request_failed lines of the log to the engine's log. Run godwit drain before
            restarting it.

      - alert: GodwitDiskFilling
        expr: godwit_disk_available_bytes / godwit_disk_size_bytes < 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The state folder of {{ $labels.instance }} has under 10 % of its disk left."
          remedy: >-
            Lower limits.disk and reload, run godwit seed gc on a trainer host, or give host.state more room.

      - alert: GodwitClockSkewed
        expr: abs(godwit_clock_skew_seconds) > 30
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from the publisher's, or heads reach it late."
          remedy: >-
            Check timedatectl on it, or on the trainer host if all hosts say so. Heads expire by these clocks.

      - alert: GodwitCertificateExpiring
        expr: godwit_certificate_expiry_timestamp_seconds - time() < 7 * 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} stops being a member within a week."
          remedy: >-
            Set trust.admission_key on one host, which then renews all members; or join this one again with a token from
            godwit mesh invite.

      - alert: GodwitReleaseKeyExpiring
        expr: godwit_release_key_expiry_timestamp_seconds - time() < 14 * 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Within two weeks nothing of {{ $labels.policy }} can be signed any more."
          remedy: >-
            Run godwit mesh rotate with the root keys, then godwit mesh spread.

      - alert: GodwitRootExpiring
        expr: min by (region) (godwit_root_expiry_timestamp_seconds) - time() < 30 * 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The root record that hosts in {{ $labels.region }} hold expires within 30 days."
          remedy: >-
            Run godwit mesh rotate with the root keys, then godwit mesh spread.
