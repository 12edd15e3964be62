apiVersion: v1
kind: Secret
metadata: {name: keys, namespace: default}
stringData: {password: hunter2}
---
apiVersion: v1
kind: Pod
metadata: {name: much, namespace: default}
spec:
  restartPolicy: Always
  nodeName: n2
  shareProcessNamespace: true
  setHostnameAsFQDN: false
  contaners: []
  replicas: 3
  initContainers:
  - {name: side, image: "a:1", restartPolicy: Always, readinessProbe: {tcpSocket: {port: 1}}}
  containers:
  - name: app
    image: a:1
    args: ["--password=$(PASSWORD)"]
    env:
    - {name: PASSWORD, valueFrom: {secretKeyRef: {name: keys, key: password}}}
    - {name: CPU, valueFrom: {resourceFieldRef: {resource: limits.cpu}}}
    - {name: OTHER, valueFrom: {fieldRef: {fieldPath: status.phase}}}
    lifecycle: {postStart: {exec: {command: ["true"]}}}
    livenessProbe: {grpc: {port: 1}}
    readinessProbe: {httpGet: {port: nothing}}
    resources: {limits: {memory: much, nvidia.com/gpu: 1}}
    securityContext: {runAsUser: 0, runAsNonRoot: true, seLinuxOptions: {level: s0}}
    volumeMounts: [{name: claim, mountPath: /a}, {name: nowhere, mountPath: b, readonly: true}]
  - {name: app, image: ""}
  volumes:
  - {name: claim, persistentVolumeClaim: {claimName: x}}
  - {name: nfs, nfs: {server: x, path: /}}
---
apiVersion: v1
kind: Pod
metadata: {name: escapes, namespace: default}
spec:
  containers:
  - name: app
    image: a:1
    volumeMounts: [{name: own, mountPath: /a, subPath: link}, {name: host, mountPath: /b, subPath: link}]
  volumes:
  - {name: own, emptyDir: {}}
  - {name: host, hostPath: {path: /srv}}
---
apiVersion: v1
kind: Pod
metadata: {name: wrong, namespace: default}
spec:
  containers:
  - {name: app, image: "a:1", ports: [{containerPort: eighty}]}
---
apiVersion: v1
kind: Pod
metadata: {name: waits, namespace: default}
spec:
  containers:
  - name: app
    image: a:1
    envFrom: [{configMapRef: {name: later}}, {configMapRef: {name: perhaps, optional: true}}]
    env: [{name: X, valueFrom: {secretKeyRef: {name: keys, key: none}}}]
---
apiVersion: v1
kind: Pod
metadata: {name: typos, namespace: default, lables: {app: web}}
spec:
  dnsPolicy: Never
  dnsConfig: {nameserver: [10.0.0.2]}
  hostAliases: [{ip: 10.0.0.1, hostname: db}]
  containers:
  - name: app
    image: a:1
    ports: [{containerPort: 80, hostport: 8080}]
    envFrom: [{configMapref: {name: settings}}]
    env: [{name: A, value: b, valueFrom: {fieldRef: {fieldPath: metadata.name}}}]
    securityContext: {capabilities: {ad: [NET_ADMIN]}, seccompProfile: {type: Localhost, profile: /a}}
    livenessProbe: {httpGet: {port: 80, paht: /}}
    startupProbe:
      httpGet:
        port: 80
        httpHeaders: [{name: "X-Probe:", value: a}, {name: X-Place, value: São Paulo}, {name: X-Key, value: "a\n"}]
    readinessProbe: {tcpSocket: {port: 80}, terminationGracePeriodSeconds: 5}
    lifecycle: {preStop: {exec: {command: ["true"]}, sleep: {seconds: 1}}}
  volumes:
  - {name: keys, secret: {name: keys}}
  - {name: page, configMap: {name: page, itmes: [{key: a, path: b}]}}
---
apiVersion: v1
kind: Pod
metadata: {name: of-the-machine, namespace: default}
spec:
  hostNetwork: true
  securityContext: {sysctls: [{name: net.core.somaxconn, value: "1024"}]}
  containers:
  - {name: app, image: "a:1", ports: [{containerPort: 80, hostPort: 8080}]}
