package state

import (
	"bytes"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/raftstore"
)

// A guard in an annotation fails open if its key is mistyped. Such keys are refused here and not by Validate, since a
// stored policy may have one, and must stay valid.

func (f tableFactory) admitNetworkPolicy(tx *raftstore.Tx, key string, old, p *netpolicy.NetworkPolicy) error {
	if err := f.defaultPodSelector(tx, key, p); err != nil {
		return err
	}

	admit := admitPolicy(f, "NetworkPolicy", func(p *netpolicy.NetworkPolicy) (*string, *string) {
		return &p.Namespace, &p.Name
	})
	if err := admit(tx, key, old, p); err != nil || p == nil {
		return err
	}

	errs := validation.FieldErrors{Object: "NetworkPolicy " + key}
	for _, guard := range []string{netpolicy.AnnotationRestrictDNS, netpolicy.AnnotationWholeNodes} {
		if _, has := p.Annotations[guard]; has {
			errs.Add(annotationPath(guard), "works only on a ClusterNetworkPolicy")
		}
	}

	return refuseIfChanged(old, p, errors.Join(errs.Err(), checkGuardKeys(errs.Object, p.Annotations)))
}

// refuseIfChanged returns fault, unless a stored policy is written again as it is.
func refuseIfChanged[T any](old, p *T, fault error) error {
	if fault == nil || old == nil {
		return fault
	}

	before, oldErr := json.Marshal(old)
	after, newErr := json.Marshal(p)
	if oldErr == nil && newErr == nil && bytes.Equal(before, after) {
		return nil
	}

	return fault
}

// checkGuardKeys refuses each annotation that is probably a guard with a mistyped key.
func checkGuardKeys(object string, annotations clusterparts.Labels) error {
	errs := validation.FieldErrors{Object: object}
	for _, key := range slices.Sorted(maps.Keys(annotations)) {
		if meant := guessGuardKey(key); meant != "" && meant != key {
			errs.Addf(annotationPath(key), "would have no effect; did you mean %s?", meant)
		}
	}
	return errs.Err()
}

func annotationPath(key string) string { return "metadata.annotations[" + key + "]" }

// guessGuardKey returns the guard's key that key resembles, or "". The keys of other domains resemble none.
func guessGuardKey(key string) string {
	domain, name, _ := strings.Cut(strings.ToLower(key), "/")
	isOurs := strings.Contains(domain, "clusterparts")

	switch {
	case resembles(key, netpolicy.AnnotationLimits), isOurs && resembles(name, "limits"):
		return netpolicy.AnnotationLimits
	case resembles(key, netpolicy.AnnotationRestrictDNS), resembles(key, "restrict-dns"),
		isOurs && (strings.Contains(name, "dns") || strings.Contains(name, "restrict")):
		return netpolicy.AnnotationRestrictDNS
	case resembles(key, netpolicy.AnnotationWholeNodes), isOurs && resembles(name, "whole-nodes"):
		return netpolicy.AnnotationWholeNodes
	}

	return ""
}

var withoutSeparators = strings.NewReplacer("-", "", "_", "", ".", "", "/", "")

// resembles reports whether two keys are at most one slip apart, whatever their case and their separators.
func resembles(a, b string) bool {
	a, b = withoutSeparators.Replace(a), withoutSeparators.Replace(b)
	return a == b || manifest.IsNearMiss(a, b)
}
