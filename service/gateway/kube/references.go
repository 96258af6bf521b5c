package kube

import (
	"cmp"
	"crypto/tls"
	"fmt"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/routespec"
)

// grant lets the objects of a kind and namespace refer to an object, or to all of its kind and namespace if its name is
// empty.
type grant struct {
	fromKind, fromNamespace string
	to                      objectID
}

func (t *translator) indexGrants() {
	t.grants = map[grant]bool{}
	for _, o := range t.byKind[kindReferenceGrant] {
		if o.err != nil {
			continue
		}

		spec := o.body.(*routespec.ReferenceGrant)
		for _, from := range spec.From {
			for _, to := range spec.To {
				if *from.Group == gatewayGroup && *to.Group == "" { // no other references are ever followed
					target := objectID{string(to.Kind), o.namespace, string(to.Name)}
					t.grants[grant{string(from.Kind), string(from.Namespace), target}] = true
				}
			}
		}
	}
}

// checkGrant is asked before the target is looked up, so that a status does not tell what exists in another namespace.
func (t *translator) checkGrant(from *object, to objectID) *problem {
	isGranted := func(name string) bool {
		return t.grants[grant{from.kind, from.namespace, objectID{to.kind, to.namespace, name}}]
	}
	if from.namespace == to.namespace || isGranted(to.name) || isGranted("") {
		return nil
	}
	return problemf("RefNotPermitted", "no ReferenceGrant lets a %s in %s refer to %v", from.kind, from.namespace, to)
}

// admitsNamespace reports whether objects in a namespace may attach to owner.
func (t *translator) admitsNamespace(filter *routespec.NamespaceFilter, owner *object, namespace string) bool {
	switch filter.From {
	case "All":
		return true
	case "Same":
		return namespace == owner.namespace
	case "Selector":
		labels, known := t.validBody(objectID{kindNamespace, "", namespace}).(clusterparts.Labels)
		if !known {
			labels = clusterparts.Labels{clusterparts.LabelNamespaceName: namespace}
		}
		return filter.Selector.Matches(labels)
	}

	return false
}

func (t *translator) warnOfSelector(o *object, path string, filter *routespec.NamespaceFilter) {
	if filter.From == "Selector" && filter.Selector == nil {
		t.warn(o, path+".selector", "is missing, so no namespace is admitted")
	} else if filter.From != "Selector" && filter.Selector != nil {
		t.warn(o, path+".selector", "is not honoured unless from is Selector")
	}
}

func (t *translator) findKeyPair(secret objectID) (tls.Certificate, error) {
	material, found := t.validBody(secret).(*keyMaterial)
	if !found {
		return tls.Certificate{}, fmt.Errorf("%v does not exist", secret)
	}
	pair, err := material.keyPair()
	if err != nil {
		return pair, fmt.Errorf("%v %w", secret, err)
	}
	return pair, nil
}

// resolveKeyPair follows a reference to a Secret. invalidReason is the reason for all problems but a missing grant.
func (t *translator) resolveKeyPair(
	from *object, ref *routespec.SecretReference, invalidReason string,
) (*tls.Certificate, *problem) {
	if !ref.RefersTo("", kindSecret) {
		return nil, problemf(invalidReason, "%s %s is not a Secret", ref.QualifiedKind(), ref.Name)
	}

	secret := targetID(&ref.NamespacedReference, from.namespace)
	if p := t.checkGrant(from, secret); p != nil {
		return nil, p
	}

	pair, err := t.findKeyPair(secret)
	if err != nil {
		return nil, problemf(invalidReason, "%v", err)
	}

	return &pair, nil
}

// resolveAuthorities returns the valid ones among the bundles of authorities as PEM, and the first problem of the
// others.
func (t *translator) resolveAuthorities(
	from *object, refs []routespec.NamespacedReference, kindReason string,
) (all []byte, first *problem) {
	for i := range refs {
		bundle, p := t.resolveBundle(from, &refs[i], kindReason)
		all, first = append(all, bundle...), cmp.Or(first, p)
	}
	return all, first
}

func (t *translator) resolveBundle(
	from *object, ref *routespec.NamespacedReference, kindReason string,
) ([]byte, *problem) {
	if !ref.RefersTo("", kindConfigMap) && !ref.RefersTo("", kindSecret) {
		return nil, problemf(kindReason, "%s %s is neither a ConfigMap nor a Secret", ref.QualifiedKind(), ref.Name)
	}

	id := targetID(ref, from.namespace)
	if p := t.checkGrant(from, id); p != nil {
		return nil, p
	}

	material, found := t.validBody(id).(*keyMaterial)
	if !found {
		return nil, problemf("InvalidCACertificateRef", "%v does not exist", id)
	}

	bundle, err := material.authorities()
	if err != nil {
		return nil, problemf("InvalidCACertificateRef", "%v %v", id, err)
	}

	return bundle, nil
}

// targetID returns the object that a reference means, if the reference is made in the given namespace.
func targetID(r *routespec.NamespacedReference, namespace string) objectID {
	return objectID{string(r.Kind), cmp.Or(string(r.Namespace), namespace), string(r.Name)}
}
