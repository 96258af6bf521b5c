package kube

import (
	"maps"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/routespec"
	"github.com/clusterparts/clusterparts/internal/validation"
)

// The annotations by which a namespace consents to what a [Boundary] forbids. The value of each annotation is a list of
// namespaces, separated by commas, or "*" for all namespaces.
const (
	// AnnotationShareHosts, on an Ingress, a Gateway, a ListenerSet or a route, lets the listed namespaces become
	// owners of the object's hosts too. The annotation counts only for the hosts that the object's namespace owns.
	AnnotationShareHosts = "clusterparts.github.io/share-hosts"
	// AnnotationShareService, on a Service, lets the Ingresses of the listed namespaces name the Service in the
	// annotations auth-url and mirror-target.
	AnnotationShareService = "clusterparts.github.io/share-service"
)

// HostSharing says what a namespace may do with a host that another namespace owns.
type HostSharing string

// The values of Boundary.Hosts.
const (
	// SharedHosts lets a namespace add paths that the host's owners do not have. The namespace's certificates,
	// listeners, canaries, default backends and settings for the whole host do not affect the owners' paths.
	SharedHosts HostSharing = "shared"
	// ExclusiveHosts serves only the owners' objects among the objects that name a host. The requests that the
	// owners leave reach no wildcard, default backend or route without a host of another namespace.
	ExclusiveHosts HostSharing = "exclusive"
	// OpenHosts makes each namespace that uses a host an owner of the host, as without a Boundary.
	OpenHosts HostSharing = "open"
)

// Boundary keeps the objects of one namespace from taking over the hosts of another namespace, and from making the
// gateway call the services of another namespace. The zero value is valid.
//
// A host belongs to the namespace that had the host first. A wildcard is a host too, and includes all names below it.
// So a namespace gets no name below the wildcard of another namespace, and no wildcard above the name of another
// namespace.
type Boundary struct {
	// Hosts says what a namespace may do with the hosts of other namespaces. Default: [SharedHosts].
	Hosts HostSharing `json:"hosts,omitempty"`

	// Owners has the namespaces that own a host, by the host's name or wildcard. The empty name stands for the
	// Ingresses without a host. Any other host belongs to the namespace of its oldest object. An old object can be
	// edited to name a new host, so a program should remember the owners that Translation.Hosts reports, and give them
	// here. Default: none.
	Owners map[string][]string `json:"owners,omitempty"`

	// TrustedNamespaces are not bound: their objects may use any host and call any service. A trusted namespace owns
	// the names that it had first, like any namespace. But a trusted namespace does not become the owner of a wildcard,
	// so the names below its wildcards stay free. Default: none.
	TrustedNamespaces []string `json:"trustedNamespaces,omitempty"`

	// SharedServices are the services that the Ingresses of all namespaces may name in the annotations auth-url and
	// mirror-target: "namespace/name", or "*" for all services. Default: only the services with
	// [AnnotationShareService], and the services in Options.DefaultAnnotations.
	SharedServices []string `json:"sharedServices,omitempty"`
}

// HostUse says which namespaces have a host. Both lists are sorted.
type HostUse struct {
	// Owners include the namespaces in Boundary.Owners, also if these do not use the host.
	Owners []string
	// Users are the namespaces whose objects name the host, whether or not these objects are served. The namespace of a
	// Gateway that admits a route for the host is a user too, and so is an owner whose certificate the host gets.
	Users []string
}

// Validate returns nil, or an error that joins a *clusterparts.FieldError for each invalid field.
func (b *Boundary) Validate() error {
	errs := validation.FieldErrors{Object: "kube.Boundary"}
	if !slices.Contains([]HostSharing{"", SharedHosts, ExclusiveHosts, OpenHosts}, b.Hosts) {
		errs.Addf("Hosts", `is %.40q; must be "shared", "exclusive" or "open"`, b.Hosts)
	}

	for _, host := range slices.Sorted(maps.Keys(b.Owners)) {
		path := "Owners[" + host + "]"
		if host != "" {
			errs.Check(path, routespec.CheckHostname(host))
		}
		if len(b.Owners[host]) == 0 {
			errs.Add(path, "must have a namespace")
		}

		for _, namespace := range b.Owners[host] {
			errs.Check(path, manifest.DNSLabel(namespace))
		}
	}

	for i, namespace := range b.TrustedNamespaces {
		errs.Check(indexPath("TrustedNamespaces", i), manifest.DNSLabel(namespace))
	}

	for i, key := range b.SharedServices {
		namespace, name, _ := strings.Cut(key, "/")
		if key != "*" && (manifest.DNSLabel(namespace) != "" || manifest.DNSLabel(name) != "") {
			errs.Addf(indexPath("SharedServices", i), `is %.140q; must be namespace/name or "*"`, key)
		}
	}

	return errs.Err()
}

// differsOnlyInOwners is false if one of the two is nil.
func (b *Boundary) differsOnlyInOwners(other *Boundary) bool {
	return b != nil && other != nil && b.Hosts == other.Hosts &&
		slices.Equal(b.TrustedNamespaces, other.TrustedNamespaces) &&
		slices.Equal(b.SharedServices, other.SharedServices)
}

// trusts is true for all namespaces if b is nil.
func (b *Boundary) trusts(namespace string) bool {
	return b == nil || slices.Contains(b.TrustedNamespaces, namespace)
}

// listsNamespace reads the value of an annotation that gives consent.
func listsNamespace(value, namespace string) bool {
	listed := splitList(value)
	return slices.Contains(listed, namespace) || slices.Contains(listed, "*")
}

// mayCallService reports whether a URL in an annotation of o may lead to a service. A network policy admits the gateway
// or not, and cannot tell on whose behalf the gateway calls.
func (t *translator) mayCallService(o *object, url string, id objectID) bool {
	b := t.options.Boundary
	if id.namespace == o.namespace || b.trusts(o.namespace) {
		return true
	}
	if slices.Contains(b.SharedServices, id.qualifiedName()) || slices.Contains(b.SharedServices, "*") {
		return true
	}

	if defaults := t.options.DefaultAnnotations; url == defaults["auth-url"] || url == defaults["mirror-target"] {
		return true
	}

	service := t.serviceFor(o, id)
	return service != nil && listsNamespace(service.Annotations[AnnotationShareService], o.namespace)
}

// mayBeInside reports whether a host may be a pod or a service, and so is not covered by the external host "*".
func mayBeInside(host string) bool {
	return routespec.CheckNotIP(host) != "" || slices.Contains(strings.Split(host, "."), "svc")
}
