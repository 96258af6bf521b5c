package state

import (
	"encoding/json"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/raftstore"
)

// openAccessKinds has ServiceAccounts and roles. They are only stored, for package cluster/apiserver.
func openAccessKinds(f tableFactory) []Kind {
	const rbac = "rbac.authorization.k8s.io/v1"
	rows := newTable(f, workload.Prefix+"access/",
		func(*raftstore.Tx, string, *json.RawMessage, *json.RawMessage) error { return nil })
	open := func(apiVersion, name string, namespaced bool, shape func() (any, *manifest.Meta)) Kind {
		return f.newKind(apiVersion, name, namespaced,
			storeAsWritten(rows, func(data json.RawMessage) ([]string, error) {
				into, meta := shape()
				errs, unread := decodeObject(name, data, into, meta)
				if len(meta.Name) > 253 || strings.ContainsAny(meta.Name, "/%") || meta.Name == "." ||
					meta.Name == ".." {
					// Roles have names such as system:x.
					errs.Add("metadata.name", `must have at most 253 characters, and no "/" or "%"`)
				}
				if namespaced && meta.Namespace != "" {
					errs.Check("metadata.namespace", manifest.DNSLabel(meta.Namespace))
				}

				return unread, errs.Err()
			}))
	}

	return []Kind{
		open("v1", "ServiceAccount", true, serviceAccountShape),
		open(rbac, "Role", true, roleShape), open(rbac, "ClusterRole", false, roleShape),
		open(rbac, "RoleBinding", true, bindingShape), open(rbac, "ClusterRoleBinding", false, bindingShape),
	}
}

func serviceAccountShape() (any, *manifest.Meta) {
	var m struct {
		manifest.TypeMeta
		Metadata  manifest.Meta   `json:"metadata"`
		Automount bool            `json:"automountServiceAccountToken"`
		Secrets   manifest.Unread `json:"secrets"`
		// imagePullSecrets is left out, so that it is listed as unread: a pod has only its own.
	}
	return &m, &m.Metadata
}

func roleShape() (any, *manifest.Meta) {
	var m struct {
		manifest.TypeMeta
		Metadata manifest.Meta `json:"metadata"`
		Rules    []struct {
			APIGroups       []string `json:"apiGroups"`
			Resources       []string `json:"resources"`
			ResourceNames   []string `json:"resourceNames"`
			NonResourceURLs []string `json:"nonResourceURLs"`
			Verbs           []string `json:"verbs"`
		} `json:"rules"`
		AggregationRule manifest.Unread `json:"aggregationRule"`
	}

	return &m, &m.Metadata
}

func bindingShape() (any, *manifest.Meta) {
	type reference struct {
		APIGroup  string `json:"apiGroup"`
		Kind      string `json:"kind"`
		Namespace string `json:"namespace"`
		Name      string `json:"name"`
	}

	var m struct {
		manifest.TypeMeta
		Metadata manifest.Meta `json:"metadata"`
		RoleRef  reference     `json:"roleRef"`
		Subjects []reference   `json:"subjects"`
	}

	return &m, &m.Metadata
}
