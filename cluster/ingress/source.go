package ingress

import (
	"bytes"
	"encoding/json"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/service/gateway/kube"
)

// source is a row of Tables.Routes or Tables.RouteObjects. It is immutable.
type source struct {
	rowKey string
	route  *workload.Route // nil for an object
	workload.RouteVersion
	stored workload.RouteStatus

	manifest  []byte
	object    kube.Object
	lastValid kube.Object // what is served; the same as object if that is valid, and zero if no version ever was
}

func (s *source) isServed() bool { return s.lastValid.Err() == nil }

type metadata struct {
	Namespace   string            `json:"namespace,omitempty"`
	Name        string            `json:"name"`
	Labels      map[string]string `json:"labels,omitempty"`
	Annotations map[string]string `json:"annotations,omitempty"`
	Created     time.Time         `json:"creationTimestamp,omitzero"`
	Generation  int64             `json:"generation,omitempty"`
}

type members = map[string]any

func encodeManifest(apiVersion, kind string, meta metadata, field string, body any) []byte {
	// It was all decoded from JSON.
	data, _ := json.Marshal(members{"apiVersion": apiVersion, "kind": kind, "metadata": meta, field: body})
	return data
}

func classManifest(name, controller string) []byte {
	return encodeManifest("networking.k8s.io/v1", "IngressClass", metadata{Name: name},
		"spec", members{"controller": controller})
}

func (f *feeder) setRouteObject(e entry) {
	var o state.RouteObject
	if err := json.Unmarshal(e.value, &o); err != nil || o.Key() != e.key {
		f.log.Warn("a row cannot be read", "object", e.key, "error", err)
		return
	}

	meta := metadata{o.Namespace, o.Name, o.Labels, o.Annotations, o.Created, o.Generation}
	f.setSource(e.key, &source{
		rowKey:       e.key,
		RouteVersion: o.RouteVersion,
		stored:       o.Status,
		manifest:     encodeManifest(o.APIVersion, o.Kind, meta, "spec", o.Spec),
	})
}

func (f *feeder) setRoute(e entry) {
	var r workload.Route
	if err := json.Unmarshal(e.value, &r); err != nil || r.Key() != e.key {
		f.log.Warn("a row cannot be read", "route", e.key, "error", err)
		return
	}
	f.convertRoute(&r)
}

func (f *feeder) convertRoute(r *workload.Route) {
	f.setSource("Ingress/"+r.Key()+schema.RouteIngressSuffix, &source{
		rowKey:       r.Key(),
		route:        r,
		RouteVersion: r.RouteVersion,
		stored:       r.Status,
		manifest:     routeAsIngress(r, f.options.ClassName, f.services),
	})
}

// followDefaultPorts converts the routes again whose services have changed.
func (f *feeder) followDefaultPorts() {
	if len(f.changedServices) == 0 {
		return
	}

	for _, s := range f.sources {
		hasChanged := func(p workload.RoutePath) bool {
			return p.Port == "" && f.changedServices[s.route.Namespace+"/"+p.Service]
		}
		if s.route != nil && slices.ContainsFunc(pathsOf(s.route), hasChanged) {
			f.convertRoute(s.route)
		}
	}

	clear(f.changedServices)
}

// setSource gives the controller an invalid object together with its last valid version. The status has that too, so
// that a gateway that starts later serves the same as the others.
func (f *feeder) setSource(key string, s *source) {
	old := f.sources[key]
	if old == nil || !old.Created.Equal(s.Created) {
		old = &source{}
	}

	f.sources[key] = s
	if bytes.Equal(old.manifest, s.manifest) && bytes.Equal(old.stored.LastValid, s.stored.LastValid) {
		// Only the status is new.
		s.object, s.lastValid = old.object, old.lastValid
		chans.Signal(f.synced)
		return
	}

	var err error
	s.object, err = kube.Decode(s.manifest)
	if err == nil {
		s.lastValid = s.object
	} else {
		s.lastValid = old.lastValid
		if s.stored.LastValid != nil && (!s.isServed() || s.stored.Generation == s.Generation) {
			s.lastValid, _ = kube.Decode(s.stored.LastValid)
		}
		_ = f.controller.DeleteObject(key) // it fails only when it is closed
		if s.isServed() {
			_ = f.controller.SetObject(s.lastValid)
		}
	}

	_ = f.controller.SetObject(s.object) // its faults go into the status
	f.isDirty = true
}

func (f *feeder) deleteSource(key string) {
	delete(f.sources, key)
	_ = f.controller.DeleteObject(key) // it fails only when it is closed
	if class, isBuiltIn := f.materials[key]; isBuiltIn {
		_ = f.controller.SetObject(class)
	}
	f.isDirty = true
}

func pathsOf(r *workload.Route) []workload.RoutePath {
	takesAll := func(p workload.RoutePath) bool { return p.Path == "/" && !p.Exact }
	if r.Service == "" || slices.ContainsFunc(r.Paths, takesAll) {
		return r.Paths
	}
	return append(slices.Clip(r.Paths), workload.RoutePath{Path: "/", Service: r.Service, Port: r.Port})
}

// routeAsIngress returns the manifest that means the same as a route.
func routeAsIngress(r *workload.Route, class string, services map[string]clusterparts.Service) []byte {
	var paths, rules []members
	for _, p := range pathsOf(r) {
		port := members{"name": p.Port}
		if number, err := strconv.ParseUint(p.Port, 10, 16); err == nil {
			port = members{"number": number}
		} else if ports := services[r.Namespace+"/"+p.Service].Ports; p.Port == "" && len(ports) > 0 {
			port = members{"number": ports[0].Port}
		} else if p.Port == "" {
			port = members{"number": 80} // the status then says that the service is missing
		}

		pathType := "Prefix"
		if p.Exact {
			pathType = "Exact"
		}

		paths = append(paths, members{
			"path":     p.Path,
			"pathType": pathType,
			"backend":  members{"service": members{"name": p.Service, "port": port}},
		})
	}

	for _, host := range r.Hosts {
		rules = append(rules, members{"host": host, "http": members{"paths": paths}})
	}

	if len(rules) == 0 {
		rules = []members{{"http": members{"paths": paths}}}
	}

	spec := members{"ingressClassName": class, "rules": rules}
	annotations := map[string]string{}
	if secret := r.SecretName(); secret != "" {
		spec["tls"] = []members{{"hosts": r.Hosts, "secretName": secret}}
		// With the prefix of ingress-nginx it would bring all defaults of that.
		annotations["ingress.kubernetes.io/ssl-redirect"] = "true"
	}

	if r.ACME {
		annotations[annotationACME] = "true"
	}

	maps.Copy(annotations, r.Annotations)
	meta := metadata{r.Namespace, r.Name + schema.RouteIngressSuffix, r.Labels, annotations, r.Created, r.Generation}
	return encodeManifest("networking.k8s.io/v1", "Ingress", meta, "spec", spec)
}

// nameInMessages is how package kube names the object with a key: "Ingress default/web".
func nameInMessages(key string) string { return strings.Replace(key, "/", " ", 1) }
