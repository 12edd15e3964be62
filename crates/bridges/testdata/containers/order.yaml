apiVersion: v1
kind: Pod
metadata: {name: job, namespace: batch}
spec:
  restartPolicy: OnFailure
  initContainers:
  - {name: first, image: "a:1", command: ["true"]}
  - {name: second, image: "a:1", command: ["true"]}
  containers:
  - {name: work, image: "a:1"}
  - {name: help, image: "a:1"}
