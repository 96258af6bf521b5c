package builtin

import (
	"fmt"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// selectable is a field that selectors can name.
type selectable struct {
	name   string
	absent string   // its value then
	paths  []string // the first that has a value counts; default: the name
}

func textFields(prefix, names string, others ...selectable) []selectable {
	for name := range strings.FieldsSeq(names) {
		others = append(others, selectable{name: prefix + name})
	}
	return others
}

const referenceMembers = "apiVersion kind namespace name uid resourceVersion fieldPath"

// selectableFields is by resource.group.
var selectableFields = map[string][]selectable{
	"pods": textFields("",
		"spec.nodeName spec.restartPolicy spec.schedulerName spec.serviceAccountName status.phase status.podIP status.nominatedNodeName",
		selectable{name: "spec.hostNetwork", absent: "false"}),
	"nodes":      {{name: "spec.unschedulable", absent: "false"}},
	"namespaces": {{name: "status.phase"}},
	"secrets":    {{name: "type"}},
	"services":   textFields("spec.", "clusterIP type"),

	"events": slices.Concat(textFields("involvedObject.", referenceMembers),
		textFields("", "reason type reportingComponent", selectable{
			name:  "source",
			paths: []string{"source.component", "reportingComponent"},
		})),
	"events.events.k8s.io": slices.Concat(textFields("regarding.", referenceMembers), textFields("", "reason type reportingController")),

	"replicationcontrollers": {{name: "status.replicas", absent: "0"}},
	"replicasets.apps":       {{name: "status.replicas", absent: "0"}},
	"jobs.batch":             {{name: "status.successful", absent: "0", paths: []string{"status.succeeded"}}},

	"certificatesigningrequests.certificates.k8s.io": {{name: "spec.signerName"}},
	"clustertrustbundles.certificates.k8s.io":        {{name: "spec.signerName"}},
	"podcertificaterequests.certificates.k8s.io":     textFields("spec.", "signerName podName nodeName"),
	"resourceslices.resource.k8s.io":                 textFields("spec.", "nodeName driver pool.name"),
}

func fieldsOf(all []selectable) func(*kube.Object) map[string]string {
	return func(o *kube.Object) map[string]string {
		values := make(map[string]string, len(all))
		for _, f := range all {
			values[f.name] = f.absent
			if f.paths == nil {
				f.paths = []string{f.name}
			}
			for _, path := range slices.Backward(f.paths) {
				if value := valueAt(o, path); !isEmpty(value) {
					values[f.name] = fmt.Sprint(value)
				}
			}
		}

		return values
	}
}
