package kindcheck_test

import (
	"slices"
	"strings"
	"testing"

	jsonpatch "gopkg.in/evanphx/json-patch.v4"
	"k8s.io/apimachinery/pkg/util/validation/field"
	"sigs.k8s.io/yaml"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/builtin"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/builtin/kindcheck"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// objectOf merges the members of several YAML objects without their braces.
func objectOf(t *testing.T, kind *kube.Type, layers ...string) *kube.Object {
	t.Helper()
	must := func(err error) {
		if err != nil {
			t.Fatalf("%s %q: %v", kind.Kind, layers, err)
		}
	}

	data := []byte(`{"metadata": {"name": "a", "namespace": "shop"}}`)
	for _, layer := range layers {
		patch, err := yaml.YAMLToJSON([]byte("{" + layer + "}"))
		must(err)
		data, err = jsonpatch.MergePatch(data, patch)
		must(err)
	}

	o, err := kube.Decode(data)
	must(err)

	o.SetGroupVersionKind(kind.GroupVersionKind)
	_, err = kind.Normalize(o)
	must(err)
	return o
}

func find(catalog kube.Catalog, name string) *kube.Type {
	return catalog[slices.IndexFunc(catalog, func(t *kube.Type) bool {
		return t.Kind == name || t.GroupKind().String() == name
	})]
}

func causesOf(errs field.ErrorList) string {
	var causes []string
	for _, err := range errs {
		causes = append(causes, strings.TrimPrefix(string(err.Type), "FieldValue")+":"+err.Field)
	}
	return strings.Join(slices.Compact(causes), " ")
}

// cases have a valid object, and merge patches of it with their causes in a creation and in an update.
var cases = []struct {
	kind, valid      string
	creates, updates map[string]string
}{
	{"ConfigMap", `immutable: true, data: {a: b}`, map[string]string{
		`binaryData: {a: AAEC}`:                          "Invalid:data[a]",
		`metadata: {finalizers: [orphan, mine, a.io/b]}`: "Invalid:metadata.finalizers[1]",
	}, map[string]string{
		`immutable: false`:           "Forbidden:immutable",
		`metadata: {labels: {a: b}}`: "",
	}},
	{"Secret", `stringData: {.dockerconfigjson: text}`, map[string]string{
		`type: kubernetes.io/dockerconfigjson`: "Invalid:data[.dockerconfigjson]",
		`type: kubernetes.io/basic-auth`:       "Required:data[username] Required:data[password]",
	}, map[string]string{
		`type: other`: "Invalid:type",
	}},
	{"Service", `spec: {clusterIP: 10.0.0.5, ports: [{port: 80}]}`, map[string]string{
		`spec: {ports: null}`:                              "Required:spec.ports",
		`spec: {ports: null, clusterIP: None}`:             "",
		`spec: {type: NodePort, clusterIP: None}`:          "Invalid:spec.clusterIPs[0]",
		`spec: {ports: [{port: 80, name: a}, {port: 80}]}`: "Required:spec.ports[1].name Duplicate:spec.ports[1]",
		`spec: {ports: [{port: 80, nodePort: 30000}]}`:     "Forbidden:spec.ports[0].nodePort",
		`spec: {type: ExternalName}`:                       "Forbidden:spec.clusterIPs Required:spec.externalName",
		`spec: {externalTrafficPolicy: Local}`:             "Invalid:spec.externalTrafficPolicy",
	}, map[string]string{
		`spec: {clusterIP: 10.0.0.6}`:                          "Invalid:spec.clusterIPs[0]",
		`spec: {clusterIPs: [10.0.0.5, "fd00::5"]}`:            "",
		`status: {loadBalancer: {ingress: [{ip: 192.0.2.1}]}}`: "Forbidden:status.loadBalancer.ingress",
	}},
	{"Endpoints", `subsets: [{addresses: [{ip: 192.0.2.1}]}]`, map[string]string{
		`subsets: [{ports: [{port: 80}]}]`: "Required:subsets[0]",
	}, nil},
	{"EndpointSlice", `addressType: IPv4, endpoints: [{addresses: [192.0.2.1]}]`, map[string]string{
		`addressType: IPv6`:       "Invalid:endpoints[0].addresses[0]",
		`ports: [{protocol: ""}]`: "NotSupported:ports[0].protocol",
	}, nil},
	{"Ingress", `spec: {defaultBackend: {service: {name: a, port: {number: 80}}}}`, map[string]string{
		`spec: {ingressClassName: Edge}`:                  "Invalid:spec.ingressClassName",
		`spec: {rules: [{host: 192.0.2.1, http: {}}]}`:    "Invalid:spec.rules[0].host Required:spec.rules[0].http.paths",
		`spec: {defaultBackend: {service: {port: null}}}`: "Required:spec.defaultBackend",
	}, nil},
	{"IngressClass", `spec: {controller: a.io/b}`, map[string]string{
		`spec: {controller: b}`: "Invalid:spec.controller",
	}, map[string]string{
		`spec: {controller: a.io/c}`: "Invalid:spec.controller",
	}},
	{"NetworkPolicy", `spec: {egress: [{to: [{podSelector: {}}]}]}`, map[string]string{
		`spec: {egress: [{to: [{}]}]}`:                       "Required:spec.egress[0].to[0]",
		`spec: {egress: [{ports: [{port: 9, endPort: 8}]}]}`: "Invalid:spec.egress[0].ports[0].endPort",
	}, nil},
	{"Event", `involvedObject: {namespace: shop}`, map[string]string{
		`involvedObject: {namespace: other}`: "Invalid:involvedObject.namespace",
	}, map[string]string{
		`message: other`: "",
	}},
	{"Event.events.k8s.io", `regarding: {namespace: shop}, eventTime: "2020-01-01T00:00:00.000000Z", type: Normal, reportingController: a, reportingInstance: a, action: a, reason: a`, map[string]string{
		`action: null`:       "Required:action",
		`deprecatedCount: 1`: "Invalid:count",
	}, map[string]string{
		`note: other`: "Invalid:message",
	}},
	{"Node", `spec: {podCIDR: 10.1.0.0/24}`, map[string]string{
		`spec: {taints: [{key: a}]}`: "Required:metadata.taints[0].effect",
	}, map[string]string{
		`spec: {podCIDR: 10.2.0.0/24}`: "Forbidden:spec.podCIDRs",
		`spec: {providerID: a}`:        "",
	}},
	{"PriorityClass", `value: 1`, map[string]string{
		`value: 1000000001`:             "Forbidden:value",
		`metadata: {name: system-mine}`: "Forbidden:metadata.name",
	}, nil},
	{"ResourceQuota", `spec: {hard: {cpu: 1}}`, map[string]string{
		`spec: {scopes: [BestEffort]}`: "Invalid:spec.scopes",
		`spec: {hard: {pods: 500m}}`:   "Invalid:spec.hard[pods]",
	}, nil},
	{"ClusterRole", `rules: [{verbs: [get], nonResourceURLs: [/a]}]`, map[string]string{
		`rules: [{verbs: [get], resources: [pods]}]`: "Required:rules[0].apiGroups",
	}, nil},
	{"ClusterRoleBinding", `roleRef: {kind: ClusterRole, name: a}`, map[string]string{
		`subjects: [{kind: ServiceAccount, name: a}]`: "Required:subjects[0].namespace",
	}, map[string]string{
		`roleRef: {name: b}`: "Invalid:roleRef",
	}},
	{"PersistentVolume", `spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1}, csi: {driver: a, volumeHandle: a}}`, map[string]string{
		`spec: {csi: null, nfs: {path: a}}`: "Required:spec.nfs.server Invalid:spec.nfs.path",
		`spec: {local: {path: /a}}`:         "Forbidden:spec.local Required:spec.nodeAffinity",
	}, map[string]string{
		`spec: {csi: {fsType: xfs}}`:                                        "Forbidden:spec.persistentvolumesource",
		`spec: {csi: {controllerExpandSecretRef: {name: a, namespace: a}}}`: "",
	}},
	{"PersistentVolumeClaim", `spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1}}}`, map[string]string{
		`spec: {accessModes: null}`: "Required:spec.accessModes",
	}, map[string]string{
		`spec: {accessModes: [ReadWriteMany]}`:       "Forbidden:spec",
		`spec: {volumeName: a, storageClassName: a}`: "",
	}},
	{"StorageClass", `provisioner: a.io/B`, map[string]string{
		`volumeBindingMode: ""`: "NotSupported:volumeBindingMode",
	}, map[string]string{
		`parameters: {a: b}`: "Forbidden:parameters",
	}},
	{"ResourceClaim", `spec: {devices: {requests: [{name: a, exactly: {deviceClassName: a}}]}}`, map[string]string{
		`spec: {devices: {constraints: [{requests: [b], matchAttribute: a.io/b}]}}`: "Invalid:spec.devices.constraints[0].requests[0]",
	}, nil},
	{"PriorityLevelConfiguration", `spec: {type: Limited, limited: {limitResponse: {type: Reject}}}`, map[string]string{
		`spec: {limited: {limitResponse: {type: Queue}}}`: "Required:spec.limited.limitResponse.queuing",
	}, nil},
}

func TestCauses(t *testing.T) {
	catalog := builtin.NewCatalog()
	for _, c := range cases {
		kind := find(catalog, c.kind)
		expect := func(old *kube.Object, patch, want string) {
			errs := kind.Validate(t.Context(), &kube.Change{Old: old, New: objectOf(t, kind, c.valid, patch)})
			if got := causesOf(errs); got != want {
				t.Errorf("%s with %s (update: %t): %q; want %q\n%v", c.kind, patch, old != nil, got, want, errs)
			}
		}

		expect(nil, "", "")
		for patch, want := range c.creates {
			expect(nil, patch, want)
			expect(objectOf(t, kind, c.valid, patch), patch, "") // a stored fault may stay
		}

		for patch, want := range c.updates {
			expect(objectOf(t, kind, c.valid), patch, want)
		}
	}
}

func TestOnlyABareServerRefusesLoopback(t *testing.T) {
	catalog := builtin.NewCatalog()
	kind := find(catalog, "Endpoints")
	c := &kube.Change{New: objectOf(t, kind, `subsets: [{addresses: [{ip: 127.0.0.1}]}]`)}
	if errs := kind.Validate(t.Context(), c); len(errs) > 0 {
		t.Error("a cluster refuses it:", errs)
	}

	kindcheck.InstallBare(catalog)
	if got := causesOf(kind.Validate(t.Context(), c)); got != "Invalid:subsets[0].addresses[0].ip" {
		t.Errorf("a bare server says %q", got)
	}
}

// Flux compares the whole text.
func TestTextForAnImmutableSecret(t *testing.T) {
	kind := find(builtin.NewCatalog(), "Secret")
	errs := kind.Validate(t.Context(), &kube.Change{
		Old: objectOf(t, kind, `immutable: true, stringData: {a: b}`),
		New: objectOf(t, kind, `immutable: true, stringData: {a: c}`),
	})

	if len(errs) != 1 || errs[0].Error() != "data: Forbidden: field is immutable when `immutable` is set" {
		t.Error(errs)
	}
}
