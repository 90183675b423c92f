apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: rulesfiles.artifact.falcosecurity.dev}
spec:
  group: artifact.falcosecurity.dev
  scope: Namespaced
  names: {plural: rulesfiles, singular: rulesfile, kind: Rulesfile, listKind: RulesfileList}
  versions:
  - name: v1alpha1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: plugins.artifact.falcosecurity.dev}
spec:
  group: artifact.falcosecurity.dev
  scope: Namespaced
  names: {plural: plugins, singular: plugin, kind: Plugin, listKind: PluginList}
  versions:
  - name: v1alpha1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: configs.artifact.falcosecurity.dev}
spec:
  group: artifact.falcosecurity.dev
  scope: Namespaced
  names: {plural: configs, singular: config, kind: Config, listKind: ConfigList}
  versions:
  - name: v1alpha1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}
---
apiVersion: artifact.falcosecurity.dev/v1alpha1
kind: Rulesfile
metadata:
  name: default
  namespace: falco
  finalizers:
  - example.com/finalizer-of-no-node
  - rulesfile.artifact.falcosecurity.dev/finalizer-worker-1
  - rulesfile.artifact.falcosecurity.dev/finalizer-worker-10
  - rulesfile.artifact.falcosecurity.dev/finalizer-worker-2
spec: {}
---
apiVersion: artifact.falcosecurity.dev/v1alpha1
kind: Plugin
metadata:
  name: default
  namespace: falco
  finalizers:
  - plugin.artifact.falcosecurity.dev/finalizer-worker-1
  - plugin.artifact.falcosecurity.dev/finalizer-worker-10
  - plugin.artifact.falcosecurity.dev/finalizer-worker-2
spec: {}
---
apiVersion: artifact.falcosecurity.dev/v1alpha1
kind: Config
metadata:
  name: default
  namespace: falco
  finalizers:
  - config.artifact.falcosecurity.dev/finalizer-worker-1
  - config.artifact.falcosecurity.dev/finalizer-worker-10
  - config.artifact.falcosecurity.dev/finalizer-worker-2
  - artifact.falcosecurity.dev/node-objects-in-use
spec: {}
