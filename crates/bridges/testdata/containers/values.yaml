apiVersion: v1
kind: ConfigMap
metadata: {name: settings, namespace: default}
data:
  COLOR: green
  page.html: |
    <h1>50% off</h1>
---
apiVersion: v1
kind: Secret
metadata: {name: keys, namespace: default}
stringData:
  password: hunter2
  tls.key: |
    -----BEGIN "KEY"-----
    $secret
---
apiVersion: v1
kind: Pod
metadata:
  name: web
  namespace: default
  labels: {app: web}
spec:
  securityContext: {fsGroup: 2000}
  containers:
  - name: app
    image: web:1
    args: ["--color=$(COLOR)", "--name", "$(NAME)", "--price=$$(COLOR)"]
    env:
    - {name: NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
    - {name: APP, valueFrom: {fieldRef: {fieldPath: "metadata.labels['app']"}}}
    - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
    - {name: ADDRESS, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
    - {name: PASSWORD, valueFrom: {secretKeyRef: {name: keys, key: password}}}
    - {name: URL, value: "http://app:$(PASSWORD)@db/$(NAME)"}
    - {name: KEY, valueFrom: {secretKeyRef: {name: keys, key: tls.key}}}
    - {name: NONE, valueFrom: {secretKeyRef: {name: keys, key: none, optional: true}}}
    envFrom:
    - {configMapRef: {name: settings}, prefix: ""}
    securityContext: {runAsUser: 1000}
    volumeMounts:
    - {name: keys, mountPath: /keys, readOnly: true}
    - {name: page, mountPath: /www/index.html, subPath: index.html}
    - {name: data, mountPath: /data}
    - {name: fast, mountPath: /tmp}
    - {name: time, mountPath: /etc/localtime, readOnly: true}
  volumes:
  - {name: keys, secret: {secretName: keys}}
  - {name: page, configMap: {name: settings, items: [{key: page.html, path: index.html}]}}
  - {name: data, emptyDir: {}}
  - {name: fast, emptyDir: {medium: Memory}}
  - {name: time, hostPath: {path: /etc/localtime, type: File}}
