package workload

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"net/netip"
	"strconv"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/raftstore"
)

const routePrefix = Prefix + "routes/"

// Route sends HTTP requests from outside the cluster to services of its namespace. A Route is a simple form of an
// Ingress, and is served by the nodes that have the addon of package cluster/ingress. The routes and Ingresses of one
// host are merged. If two of them have the same path, the older one wins.
type Route struct {
	Namespace string              `json:"namespace"`
	Name      string              `json:"name"` // at most 200 characters
	Labels    clusterparts.Labels `json:"labels,omitempty"`
	// Annotations are read like the annotations of an Ingress:
	// https://github.com/clusterparts/clusterparts/blob/main/docs/parts/ingress-nginx.md lists them.
	Annotations map[string]string `json:"annotations,omitempty"`

	// Hosts are at most 100 host names, such as "shop.example.com", or "*.example.com", where the wildcard matches one
	// label. Default: any host that no other route names.
	Hosts []string `json:"hosts,omitempty"`
	// Service gets the requests that match none of Paths. Service or Paths is required.
	Service string `json:"service,omitempty"`
	// Port is the name or number of a port of Service. Default: the service's first port.
	Port string `json:"port,omitempty"`
	// Paths are at most 100 paths with their services. A request goes to the longest path that matches.
	Paths []RoutePath `json:"paths,omitempty"`

	// Secret names the Secret that has the certificate for Hosts, under the keys tls.crt and tls.key. With a Secret,
	// plain HTTP requests are redirected to HTTPS, unless an annotation says otherwise. Default: none; with ACME, the
	// route's name followed by "-tls".
	Secret string `json:"secret,omitempty"`
	// ACME makes the cluster order the certificate, store the certificate in Secret, and renew it. ACME needs Hosts
	// without a wildcard.
	ACME bool `json:"acme,omitempty"`

	// Owner and OwnerCreated are as in [Set].
	Owner        string             `json:"owner,omitempty"`
	OwnerCreated raftstore.Revision `json:"ownerCreated,omitempty"`

	RouteVersion
	// Status is written by the cluster. Put leaves Status unchanged.
	Status RouteStatus `json:"status,omitzero"`
}

// RoutePath sends the requests for one path of a route to a service.
type RoutePath struct {
	// Path begins with "/", and is a prefix of whole segments: "/api" matches "/api/1", but not "/apis".
	Path    string `json:"path"`
	Exact   bool   `json:"exact,omitempty"` // only Path itself fits
	Service string `json:"service"`
	Port    string `json:"port,omitempty"` // as in Route
}

// RouteVersion identifies a version of a route. The table sets the RouteVersion when the route is put.
type RouteVersion struct {
	// Created is when the row was first put, by the clock of the program that put the row.
	Created time.Time `json:"created,omitzero"`
	// Generation begins at 1, and grows with each change of anything but the status.
	Generation int64 `json:"generation,omitempty"`
}

// RouteStatus reports how the gateways serve a route, an Ingress or an object of the Gateway API. One of the nodes with
// the ingress addon writes the status, so the status stays zero if no node has the addon.
type RouteStatus struct {
	// Generation is the generation of the object that the status describes.
	Generation int64 `json:"generation,omitempty"`
	// Serving is false if the object or a part of the object is refused or answers 500. That happens if the object is
	// invalid, belongs to another controller, has a guard that is not enforced, or names a service or parent that does
	// not exist. Serving says nothing about the services' endpoints.
	Serving bool `json:"serving,omitempty"`
	// Problems say why the object is not Serving, and what else is wrong, such as a missing certificate. At most 20.
	Problems []string `json:"problems,omitempty"`
	// Causes has a code for some of the Problems, by their text: "NoCertificate" or "OtherController".
	Causes map[string]string `json:"causes,omitempty"`
	// Addresses are the IP addresses or host names at which clients reach the object.
	Addresses []string `json:"addresses,omitempty"`
	// Kubernetes is the status as Kubernetes defines it for the object's kind, with its conditions. A Route has no such
	// status.
	Kubernetes json.RawMessage `json:"kubernetes,omitempty"`
	// LastValid is the manifest that the gateways keep serving while they find the row's current manifest invalid.
	LastValid json.RawMessage `json:"lastValid,omitempty"`
}

// Key returns namespace/name.
func (r Route) Key() string { return r.Namespace + "/" + r.Name }

// SecretName returns Secret, or its default.
func (r Route) SecretName() string {
	if r.ACME {
		return cmp.Or(r.Secret, r.Name+"-tls")
	}
	return r.Secret
}

// Validate returns nil, or an error that joins a *clusterparts.FieldError for each invalid field.
func (r Route) Validate() error {
	v := newValidator("Route", r.Key())
	v.Check("namespace", manifest.DNSLabel(r.Namespace))
	v.Check("name", manifest.DNSSubdomain(r.Name))
	if len(r.Name) > 200 {
		v.Add("name", "must have at most 200 characters")
	}

	v.checkSize("owner", r.Owner, 1024)
	v.checkSize("annotations", r.Annotations, 256<<10)
	for key, value := range r.Labels {
		v.Check("labels."+key, manifest.Label(key, value))
	}

	if len(r.Hosts) > 100 || len(r.Paths) > 100 {
		v.Add("", "may have at most 100 hosts and 100 paths")
		return v.Err()
	}

	for i, host := range r.Hosts {
		path := fmt.Sprintf("hosts[%d]", i)
		if _, err := netip.ParseAddr(host); err == nil {
			v.Add(path, "must be a name, not an IP address")
		} else {
			v.Check(path, manifest.DNSSubdomain(strings.TrimPrefix(host, "*.")))
			if r.ACME && strings.HasPrefix(host, "*.") {
				v.Add(path, "is a wildcard, which acme cannot order")
			}
		}
	}

	if r.ACME && len(r.Hosts) == 0 {
		v.AddAs(manifest.Required, "hosts", "is required with acme")
	}
	if r.Secret != "" {
		v.Check("secret", manifest.DNSSubdomain(r.Secret))
	}
	if r.Service != "" || r.Port != "" || len(r.Paths) == 0 {
		v.checkBackend("", r.Service, r.Port)
	}

	for i, p := range r.Paths {
		prefix := fmt.Sprintf("paths[%d].", i)
		v.checkBackend(prefix, p.Service, p.Port)
		if !strings.HasPrefix(p.Path, "/") {
			v.Add(prefix+"path", `must begin with "/"`)
		}
	}

	return v.Err()
}

func (v *validator) checkBackend(prefix, service, port string) {
	if service == "" {
		v.AddAs(manifest.Required, prefix+"service", "is required")
	} else {
		v.Check(prefix+"service", manifest.DNSLabel(service))
	}
	n, err := strconv.ParseUint(port, 10, 16)
	if port != "" && (err != nil || n == 0) && manifest.PortName(port) != "" {
		v.Addf(prefix+"port", "is %.40q; must be the name of a port, or a number from 1 to 65535", port)
	}
}

func (r Route) asDependent() dependent { return ownedBy(r.Owner, r.OwnerCreated).followingPod() }

func admitRoute(_ *raftstore.Tx, key string, old, r *Route) error {
	if r == nil {
		return nil
	}

	if err := validation.NameFromKey("Route", key, &r.Namespace, &r.Name); err != nil {
		return err
	}

	old = cmp.Or(old, &Route{})
	r.RouteVersion, r.Status = old.RouteVersion, old.Status
	before, _ := json.Marshal(old) // as JSON, an empty list equals none
	after, _ := json.Marshal(r)
	schema.AdvanceGeneration(&r.Created, &r.Generation, !bytes.Equal(before, after))
	return nil
}
