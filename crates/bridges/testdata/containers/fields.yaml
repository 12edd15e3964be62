apiVersion: v1
kind: Pod
metadata: {name: all, namespace: default}
spec:
  hostname: box
  nodeName: n1
  terminationGracePeriodSeconds: 7
  restartPolicy: Never
  hostAliases: [{ip: 10.0.0.1, hostnames: [db, db.local]}]
  dnsPolicy: None
  dnsConfig: {nameservers: [10.0.0.2], searches: [example.org], options: [{name: ndots, value: "2"}, {name: rotate}]}
  securityContext: {runAsUser: 1000, runAsGroup: 1000, runAsNonRoot: true, supplementalGroups: [5], sysctls: [{name: net.core.somaxconn, value: "1024"}]}
  tolerations: [{operator: Exists}]
  initContainers:
  - {name: setup, image: "tools:1", ports: [{containerPort: 8080, hostPort: 80}, {containerPort: 9000, hostPort: 9000}]}
  containers:
  - name: app
    image: registry.example.org:5000/app
    imagePullPolicy: IfNotPresent
    command: [/app, "100%"]
    args: ["$HOME", "it's"]
    workingDir: /srv
    stdin: true
    tty: true
    ports:
    - {name: web, containerPort: 8080, hostPort: 80}
    - {containerPort: 53, hostPort: 53, hostIP: 127.0.0.1, protocol: UDP}
    - {containerPort: 9090}
    resources:
      limits: {memory: 64Mi, cpu: 500m}
      requests: {memory: 32Mi, cpu: 250m}
    livenessProbe: {httpGet: {port: web, path: /healthz}}
    lifecycle: {preStop: {exec: {command: [sh, -c, "echo bye >'/srv/last word'"]}}, stopSignal: SIGINT}
    securityContext:
      readOnlyRootFilesystem: true
      allowPrivilegeEscalation: false
      capabilities: {add: [NET_ADMIN], drop: [ALL]}
      seccompProfile: {type: Unconfined}
  - name: root
    image: tools@sha256:0000000000000000000000000000000000000000000000000000000000000000
    lifecycle: {preStop: {sleep: {seconds: 3}}}
    securityContext: {privileged: true, runAsUser: 0, runAsNonRoot: false}
---
apiVersion: v1
kind: Pod
metadata: {name: host, namespace: default}
spec:
  hostNetwork: true
  hostPID: true
  hostIPC: true
  hostname: box
  hostAliases: [{ip: 10.0.0.1, hostnames: [db]}]
  dnsConfig: {nameservers: [10.0.0.2]}
  containers:
  - name: app
    image: tools
    ports: [{containerPort: 80, hostPort: 80}]
    env: [{name: IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}]
