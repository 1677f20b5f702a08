# weft as the pod network of a Kubernetes cluster. Set the image below, then: kubectl apply -f kubernetes.yaml
# See docs/kubernetes.md.
apiVersion: v1
kind: Namespace
metadata:
  name: weft-system
  labels:
    pod-security.kubernetes.io/enforce: privileged
---
# The first node stores the mesh's join token here, unless you have stored that of an existing mesh.
apiVersion: v1
kind: Secret
metadata:
  name: weft
  namespace: weft-system
---
# Each node records its peer ID here.
apiVersion: v1
kind: ConfigMap
metadata:
  name: weft-nodes
  namespace: weft-system
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: weft
  namespace: weft-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: weft
rules:
  - apiGroups: [""]
    resources: [nodes]
    verbs: [list]
  - apiGroups: [""]
    resources: [namespaces, pods]
    verbs: [list, watch]
  - apiGroups: [networking.k8s.io]
    resources: [networkpolicies]
    verbs: [list, watch]
  - apiGroups: [networking.k8s.io]
    resources: [servicecidrs]
    verbs: [list]
  # weft doctor follows a Service's address to its endpoints.
  - apiGroups: [""]
    resources: [services]
    verbs: [list]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: weft
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: weft
subjects:
  - kind: ServiceAccount
    name: weft
    namespace: weft-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: weft
  namespace: weft-system
rules:
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [weft]
    verbs: [get, patch]
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [weft-nodes]
    verbs: [get, patch]
  - apiGroups: [""]
    resources: [events]
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: weft
  namespace: weft-system
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: weft
subjects:
  - kind: ServiceAccount
    name: weft
    namespace: weft-system
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: weft
  namespace: weft-system
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: weft
  template:
    metadata:
      labels:
        app.kubernetes.io/name: weft
    spec:
      serviceAccountName: weft
      priorityClassName: system-node-critical
      nodeSelector:
        kubernetes.io/os: linux
      tolerations:
        - operator: Exists
      hostNetwork: true
      hostPID: true # for namespaces that a runtime identifies by process ID, and for containerd's directories
      dnsPolicy: Default
      enableServiceLinks: false
      containers:
        - name: weft
          image: weft:latest # replace with the location of the image from `make image`
          imagePullPolicy: IfNotPresent
          command: [/weft-kube]
          env: # add any flag of `weft launch` as a variable, such as WEFT_IPALLOC_RANGE
            - name: WEFT_NO_PORT_MAPPING # "false" asks the LAN's gateway to forward weft's port (NAT-PMP, UPnP)
              value: "true"
            # - {name: WEFT_IPALLOC_INIT, value: observer} # nodes never vote; needs a mesh outside the cluster
            - name: NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_UID
              valueFrom: {fieldRef: {fieldPath: metadata.uid}}
          securityContext:
            privileged: true
          resources:
            requests:
              cpu: 50m
              memory: 64Mi
          readinessProbe:
            httpGet:
              host: 127.0.0.1
              port: 6781
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 5
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - {name: state, mountPath: /var/lib/weft}
            - {name: run, mountPath: /run, mountPropagation: HostToContainer}
            - {name: netns, mountPath: /var/run/netns, mountPropagation: HostToContainer}
            - {name: cni-bin, mountPath: /opt/cni/bin}
            - {name: cni-conf, mountPath: /etc/cni/net.d}
      volumes:
        - name: state
          hostPath: {path: /var/lib/weft, type: DirectoryOrCreate}
        - name: run # weft's socket, and Docker's if the node also runs Docker
          hostPath: {path: /run}
        - name: netns
          hostPath: {path: /run/netns, type: DirectoryOrCreate}
        - name: cni-bin # these two are for runtimes other than containerd
          hostPath: {path: /opt/cni/bin, type: DirectoryOrCreate}
        - name: cni-conf
          hostPath: {path: /etc/cni/net.d, type: DirectoryOrCreate}
