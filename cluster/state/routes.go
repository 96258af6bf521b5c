package state

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/routespec"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/raftstore"
)

const routeObjectPrefix = workload.Prefix + "routeobjects/"

// RouteObject is an Ingress, an IngressClass or an object of the Gateway API, without the fields that are ignored. Put
// checks the names and types of the object's fields, and the values of an Ingress. The gateways check the other values,
// and report in Status what they refuse.
type RouteObject struct {
	// Kind, Namespace and Name default to the parts of the row's key.
	Kind      string `json:"kind"`
	Namespace string `json:"namespace,omitempty"`
	Name      string `json:"name"`
	// APIVersion defaults to the preferred version of the kind.
	APIVersion  string              `json:"apiVersion"`
	Labels      clusterparts.Labels `json:"labels,omitempty"`
	Annotations map[string]string   `json:"annotations,omitempty"`
	// Spec is the spec of the manifest. Required.
	Spec json.RawMessage `json:"spec"`

	workload.RouteVersion
	// Status is written by the cluster. Put leaves Status unchanged.
	Status workload.RouteStatus `json:"status,omitzero"`
}

// Key returns the key of the object's row: kind/namespace/name, or kind/name for a class.
func (o RouteObject) Key() string {
	if o.Namespace == "" {
		return o.Kind + "/" + o.Name
	}
	return o.Kind + "/" + o.Namespace + "/" + o.Name
}

func (t *Tables) openRouteKinds(f tableFactory) (kinds []Kind) {
	t.RouteObjects = dropObjects(newTable(f, routeObjectPrefix, admitRouteObject))
	for _, name := range slices.Sorted(maps.Keys(routespec.Kinds)) {
		rows := dropObjects(newTable(f, routeObjectPrefix+name+"/",
			func(tx *raftstore.Tx, key string, old, o *RouteObject) error {
				return admitRouteObject(tx, name+"/"+key, old, o)
			}))
		k := routespec.Kinds[name]
		kinds = append(kinds, f.newKind(k.APIVersions[0], name, !k.ClusterScoped, derive(rows, readRouteObject)))
	}

	return kinds
}

func admitRouteObject(_ *raftstore.Tx, key string, old, o *RouteObject) error {
	if o == nil {
		return nil
	}

	kind, rest, _ := strings.Cut(key, "/")
	k, known := routespec.Kinds[kind]
	if !known || o.Kind != "" && o.Kind != kind {
		return &clusterparts.FieldError{Object: "RouteObject " + key, Path: "key", Reason: fmt.Sprintf(
			"must begin with the object's kind, which is one of %v", slices.Sorted(maps.Keys(routespec.Kinds)))}
	}

	namespace := &o.Namespace
	if k.ClusterScoped {
		namespace, o.Namespace = nil, ""
	}

	if err := validation.NameFromKey(kind, rest, namespace, &o.Name); err != nil {
		return err
	}

	o.Kind = kind
	o.APIVersion = cmp.Or(o.APIVersion, k.APIVersions[0])
	old = cmp.Or(old, &RouteObject{})
	o.RouteVersion, o.Status = old.RouteVersion, old.Status
	before, _ := json.Marshal(old)
	after, _ := json.Marshal(o) // check finds a Spec that is not JSON
	schema.AdvanceGeneration(&o.Created, &o.Generation, !bytes.Equal(before, after))
	errs := validation.FieldErrors{Object: kind + " " + rest}
	o.check(&errs)
	return errs.Err()
}

// check has the paths of a manifest. Kind must be one of routespec.Kinds.
func (o *RouteObject) check(errs *validation.FieldErrors) {
	k := routespec.Kinds[o.Kind]
	if !slices.Contains(k.APIVersions, o.APIVersion) {
		errs.AddAs(manifest.Unsupported, "apiVersion", "is %q; must be one of %v", o.APIVersion, k.APIVersions)
	}

	errs.Check("metadata.name", manifest.DNSSubdomain(o.Name))
	if o.Kind == "Ingress" && strings.HasSuffix(o.Name, schema.RouteIngressSuffix) {
		errs.Addf("metadata.name", "must not end with %s", schema.RouteIngressSuffix)
	}
	if !k.ClusterScoped {
		errs.Check("metadata.namespace", manifest.DNSLabel(o.Namespace))
	}

	for _, key := range slices.Sorted(maps.Keys(o.Labels)) {
		errs.Check("metadata.labels."+key, manifest.Label(key, o.Labels[key]))
	}

	if len(o.Spec) == 0 || string(o.Spec) == "null" {
		errs.AddAs(manifest.Required, "spec", "is required")
		return
	}

	faults := k.CheckFields(o.Spec)
	if o.Kind == "Ingress" && len(faults) == 0 {
		faults = checkIngress(o.Spec)
	}

	for _, f := range faults {
		errs.Faults = append(errs.Faults, f.Under("spec"))
	}
}

// readRouteObject converts a manifest whose kind is one of routespec.Kinds.
func readRouteObject(data json.RawMessage) (o RouteObject, unread []string, err error) {
	var written struct {
		manifest.TypeMeta
		Metadata manifest.Meta   `json:"metadata"`
		Spec     json.RawMessage `json:"spec"`
		Status   manifest.Unread `json:"status"`
	}

	faults := manifest.Decode(data, &written)
	meta := &written.Metadata
	k, known := routespec.Kinds[written.Kind]
	if !known { // it has only an apiVersion
		return o, nil, &clusterparts.FieldError{Object: meta.Name, Path: "kind", Reason: "is required"}
	}

	o = RouteObject{
		Kind:        written.Kind,
		Name:        meta.Name,
		APIVersion:  written.APIVersion,
		Labels:      meta.Labels,
		Annotations: meta.Annotations,
		Spec:        written.Spec,
	}
	if !k.ClusterScoped {
		o.Namespace = cmp.Or(meta.Namespace, "default")
	}

	var spec map[string]any
	if len(o.Spec) > 0 && manifest.Decode(o.Spec, &spec) == nil && spec != nil {
		harmless := slices.DeleteFunc(k.CheckFields(o.Spec), func(f manifest.Fault) bool {
			return !mayIgnore(k, f.Under("spec"))
		})
		for _, f := range manifest.DropUnknown(spec, harmless) {
			unread = append(unread, f.Under("spec").Path)
		}
		o.Spec, _ = json.Marshal(spec) // it was decoded
	}

	errs := validation.FieldErrors{Object: strings.Replace(o.Key(), "/", " ", 1)}
	for _, f := range faults {
		if mayIgnore(k, f) {
			unread = append(unread, f.Path)
		} else {
			errs.Faults = append(errs.Faults, f)
		}
	}

	o.check(&errs)
	slices.Sort(unread)
	return o, unread, errs.Err()
}

// mayIgnore reports whether a fault is an unknown field without which the object admits no more than its author has
// meant.
func mayIgnore(k routespec.Kind, f manifest.Fault) bool {
	if !f.IsUnknown() || f.IsNearMiss() || k.IsPolicy || strings.Contains(strings.ToLower(f.Path), "annotation") {
		return false
	}
	steps := strings.FieldsFunc(f.Path, func(r rune) bool { return r == '.' || r == '[' })
	return !slices.ContainsFunc(steps[:max(len(steps)-1, 0)], func(step string) bool {
		return slices.Contains(guardingFields, step)
	})
}

// guardingFields decide who gets through, so that they are read like a policy.
var guardingFields = []string{"filters", "matches", "tls", "allowedRoutes", "allowedListeners", "from", "to"}
