# Use this file instead of kubernetes.yaml if the nodes keep state on disk, or if the cluster has only IPv6.
#
# The headless service gives each pod a host name and a service record.
# New pods must find the others before they are ready themselves.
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
kind: StatefulSet
metadata:
  name: shop
spec:
  serviceName: shop
  replicas: 3
  # After a stop of all nodes, the first one may wait for the others. So they must not wait until it is ready.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: shop}
  minReadySeconds: 5
  template:
    metadata:
      labels: {app: shop}
    spec:
      terminationGracePeriodSeconds: 120
      securityContext: {runAsNonRoot: true, runAsUser: 1000, runAsGroup: 1000, fsGroup: 1000}
      # The loss of one machine must not take a majority.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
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
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            # The host must be the full name in the pod's service record. Your cluster may have another domain.
            - {name: BARREL_NAME, value: shop@$(POD_NAME).shop.$(POD_NAMESPACE).svc.cluster.local}
            - {name: BARREL_CONTACT_NODES, value: "srv:shop@_barrel-p2p._udp.shop"}
            - {name: BARREL_ADMIN_NODES, value: ops@127.0.0.1}
            - {name: BARREL_CLUSTER_SECRET_FILE, value: /run/secrets/shop/cluster-secret}
          ports:
            - {name: barrel-p2p, containerPort: 4433, protocol: UDP}
          volumeMounts:
            - {name: secrets, mountPath: /run/secrets/shop, readOnly: true}
            - {name: data, mountPath: /srv/data}
          livenessProbe:
            exec: {command: [sh, -c, 'test -z "$(find /tmp/ready -mmin +1)"']}
          readinessProbe:
            exec: {command: [sh, -c, 'test "$(find /tmp/ready -mmin -1)"']}
            periodSeconds: 2
      volumes:
        - name: secrets
          secret: {secretName: shop, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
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
