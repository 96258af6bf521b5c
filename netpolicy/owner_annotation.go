package netpolicy

import (
	"maps"

	"github.com/clusterparts/clusterparts"
)

// decodeOwner moves a policy's owner out of its annotations.
func decodeOwner(annotations clusterparts.Labels) (owner string, rest clusterparts.Labels) {
	owner = annotations[clusterparts.AnnotationOwner]
	if owner == "" {
		return "", annotations
	}
	if len(annotations) == 1 {
		return owner, nil
	}

	rest = maps.Clone(annotations)
	delete(rest, clusterparts.AnnotationOwner)
	return owner, rest
}

// encodeOwner is the reverse of decodeOwner. A program of an earlier version keeps an annotation, but refuses a field.
//
// stored: v0.3.0
func encodeOwner(owner string, annotations clusterparts.Labels) clusterparts.Labels {
	if owner == "" {
		return annotations
	}

	all := clusterparts.Labels{}
	maps.Copy(all, annotations)
	all[clusterparts.AnnotationOwner] = owner
	return all
}
