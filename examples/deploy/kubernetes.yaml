# The headless service has the addresses of all pods. New pods must find the others before they are ready themselves.
apiVersion: v1
kind: Service
metadata:
  name: shop
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: shop}
  ports:
    - {name: barrel-p2p, port: 4433, protocol: UDP}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop
spec:
  replicas: 3
  selector:
    matchLabels: {app: shop}
  minReadySeconds: 5
  strategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  template:
    metadata:
      labels: {app: shop}
    spec:
      terminationGracePeriodSeconds: 120
      securityContext: {runAsNonRoot: true, runAsUser: 1000, runAsGroup: 1000, fsGroup: 1000}
      # The loss of one machine must not take a majority. Only pods of one revision count, so an update can't skew this.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          matchLabelKeys: [pod-template-hash]
          labelSelector:
            matchLabels: {app: shop}
      containers:
        - name: shop
          image: shop
          imagePullPolicy: IfNotPresent
          securityContext:  # for the Pod Security level "restricted"
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
          env:
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - {name: BARREL_NAME, value: shop-$(POD_NAMESPACE)@$(POD_IP)}
            - {name: BARREL_CONTACT_NODES, value: "dns:shop-$(POD_NAMESPACE)@shop"}
            - {name: BARREL_ADMIN_NODES, value: ops@127.0.0.1}
            - {name: BARREL_CLUSTER_SECRET_FILE, value: /run/secrets/shop/cluster-secret}
          ports:
            - {name: barrel-p2p, containerPort: 4433, protocol: UDP}
          volumeMounts:
            - {name: secrets, mountPath: /run/secrets/shop, readOnly: true}
          livenessProbe:
            exec: {command: [sh, -c, 'test -z "$(find /tmp/ready -mmin +1)"']}
          readinessProbe:
            exec: {command: [sh, -c, 'test "$(find /tmp/ready -mmin -1)"']}
            periodSeconds: 2
      volumes:
        - name: secrets
          secret: {secretName: shop, defaultMode: 0440}
---
# Only the nodes and their clients reach the port. Give the pods of clients the label shop-client: "true".
# All other ingress is denied, so add a rule for each port of your own, such as HTTP or metrics.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: shop
spec:
  podSelector:
    matchLabels: {app: shop}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {app: shop}
        - podSelector:
            matchLabels: {shop-client: "true"}
      ports:
        - {port: 4433, protocol: UDP}
---
# A drain evicts one pod at a time, and waits until its successor is ready.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: shop
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: shop}
