# Alerts on the metrics of godwit-metrics(7). alerts_test.yml has a case that fires and one that must not for each.
groups:
  - name: godwit
    rules:
      - alert: GodwitDaemonDown
        expr: up{job="godwit"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not responding. Its engines receive no new versions, and its gates may be down."
          remedy: >-
            On that host, read journalctl -u godwitd and run godwit doctor. If godwit health shows the host as healthy,
            check monitor.listen and the firewall.

      - alert: GodwitDaemonRestarting
        expr: changes(process_start_time_seconds{job="godwit"}[15m]) > 3
        labels: {severity: warning}
        annotations:
          summary: "The daemon on {{ $labels.instance }} keeps restarting."
          remedy: >-
            Read the last lines before each start in journalctl -u godwitd. Check the kernel log to see whether memory
            ran out.

      - alert: GodwitEnginePoisoned
        expr: godwit_engines{state="poisoned"} > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The weights of an engine on {{ $labels.instance }} cannot be verified. It serves nothing and has not recovered."
          remedy: >-
            Run godwit status to see which tensor is affected. Restart the engine. If this recurs, test that GPU's
            memory.

      - alert: GodwitNotReady
        expr: godwit_ready == 0 unless godwit_draining == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not accepting requests, although it is not drained."
          remedy: >-
            The host's /readyz gives the reason. Start the engine, or run godwit status to see why the engine was
            refused.

      - alert: GodwitVersionBehind
        expr: |
          (godwit_policy_version{state="served"}
          < ignoring (state) min_over_time(godwit_policy_version{state="seen"}[5m])
          or godwit_policy_chain_length unless ignoring (state) godwit_policy_version{state="served"})
          unless ignoring (policy, state) godwit_held == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is more than five minutes behind on {{ $labels.policy }}."
          remedy: >-
            Run godwit ledger to see at which step versions get stuck, and godwit health to see what the host is waiting
            for.

      - alert: GodwitHeadStale
        expr: count by (policy, region) (godwit_policy_stale == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} hosts in {{ $labels.region }} have only an expired head of {{ $labels.policy }}."
          remedy: >-
            If all regions are affected, check the daemon and release key on the trainer's host with godwit seed status.
            If only one region is affected, run godwit doctor there to check its connections and clocks.

      - alert: GodwitMembersLost
        expr: |
          min by (region) (godwit_members{state="dead"})
          > 0.1 * max by (region) (sum without (state) (godwit_members{state!="left"}))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Every host in {{ $labels.region }} sees more than a tenth of the mesh as dead."
          remedy: >-
            Run godwit health to list the dead hosts. If entire regions are missing, check the control and bulk ports
            between the regions with godwit doctor.

      - alert: GodwitWeightsDamaged
        expr: increase(godwit_verify_failures_total{stage="weights"}[15m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "Weights on {{ $labels.instance }} did not match their signed fingerprint."
          remedy: >-
            The log names the tensor. Check which checkpoint the engine loaded, whether anything else writes to its
            weights, and its memory. Do not trust the rollouts that it produced since the last successful check.

      - alert: GodwitChainWrong
        expr: increase(godwit_verify_failures_total{stage="chain"}[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: "The patches that {{ $labels.instance }} has published do not produce the signed weights."
          remedy: >-
            If godwit health still shows wrong_chain, stop the trainer and publish its newest complete checkpoint, in
            the served format, with godwit seed publish DIR --anchor. Test the memory of the trainer's hosts.

      - alert: GodwitVerificationFailing
        expr: increase(godwit_verify_failures_total{stage!~"weights|chain"}[15m]) > 3
        labels: {severity: warning}
        annotations:
          summary: "Data that {{ $labels.instance }} receives keeps failing verification ({{ $labels.stage }})."
          remedy: >-
            The log gives the reason. Compare clocks and godwit_root_version across hosts. If a host sends bad pieces,
            remove it with godwit mesh revoke --keep-token.

      - alert: GodwitPublishFailing
        expr: increase(godwit_publish_failures_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Publishing a version of {{ $labels.policy }} failed."
          remedy: >-
            Run godwit seed status on {{ $labels.instance }} to see the error. Fix the cause and publish again.

      - alert: GodwitApplyFailing
        expr: increase(godwit_apply_failures_total[15m]) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} repeatedly fails to put new versions into service."
          remedy: >-
            Run godwit ledger to see the error for each version. The usual causes are an engine that does not pause in
            time and too little memory for staging.

      - alert: GodwitPausesLong
        expr: rate(godwit_pause_seconds_sum[15m]) / rate(godwit_pause_seconds_count[15m]) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Commits pause the engines of {{ $labels.instance }} for over a second."
          remedy: >-
            An island stays paused until its slowest rank is done. Look for an overloaded host in the island, and check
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
            Check the "why" label of godwit_gate_refused_total. For not_yet, raise gate.wait. For full, raise
            gate.waiting or gate.requests. The value never means that clients ask for versions that have already been
            replaced.

      - alert: GodwitEngineFailing
        expr: rate(godwit_gate_engine_failures_total[5m]) > 0.01 * rate(godwit_gate_admitted_total[5m])
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "An engine of {{ $labels.instance }} fails over 1 % of its replies."
          remedy: >-
            Take a trace_id from a request_failed line in the daemon's log and look it up in the engine's log. Run
            godwit drain before you restart the engine.

      - alert: GodwitPoolWithoutIslands
        expr: godwit_pool_ready_islands == 0 and godwit_pool_waiting > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Requests wait at the pool on {{ $labels.instance }}, and no island of {{ $labels.policy }} is ready."
          remedy: >-
            Run godwit health. If islands serve but are not connected to the pool, check that either they can reach its
            bulk port or it can reach theirs.

      - alert: GodwitPoolPaused
        expr: godwit_pool_paused == 1 and godwit_pool_waiting > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Requests wait at the pool on {{ $labels.instance }}, which a trainer has paused."
          remedy: >-
            If an update is under way, godwit health shows the islands that it waits for. If the trainer has stopped,
            start the next job, which ends the pause.

      - alert: GodwitDiskFilling
        expr: godwit_disk_available_bytes / godwit_disk_size_bytes < 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The disk that holds the state directory of {{ $labels.instance }} has less than 10 % free."
          remedy: >-
            Lower limits.disk and reload the configuration, run godwit seed gc if this is a trainer's host, or give
            host.state more space.

      - alert: GodwitClockSkewed
        expr: abs(godwit_clock_skew_seconds) > 30
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from the publisher's, or heads reach it late."
          remedy: >-
            Check timedatectl on that host. If the alert fires for all hosts, check the trainer's host instead. The
            expiry of heads depends on these clocks.

      - alert: GodwitCertificateExpiring
        expr: godwit_certificate_expiry_timestamp_seconds - time() < 7 * 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The member certificate of {{ $labels.instance }} expires within a week."
          remedy: >-
            Set trust.admission_key on one host, which then renews all certificates. Alternatively, have this host join
            again with a token from godwit mesh invite.

      - alert: GodwitReleaseKeyExpiring
        expr: godwit_release_key_expiry_timestamp_seconds - time() < 14 * 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The release key of {{ $labels.policy }} expires within two weeks. After that, nothing can be published."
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
