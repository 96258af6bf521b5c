package workload

import (
	"slices"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts/internal/manifest"
)

// These annotations of a Deployment's manifest set the fields of Set.Pool. With any of them the Deployment is a pool,
// and its spec.replicas has no effect.
const (
	AnnotationPoolBuffer = "clusterparts.github.io/pool-buffer" // a number, or a percentage such as "20%"
	AnnotationPoolMin    = "clusterparts.github.io/pool-min"
	AnnotationPoolMax    = "clusterparts.github.io/pool-max"
)

// AnnotationRebalance sets Set.Rebalance in the manifest of a Deployment or StatefulSet. Its value is "true" or
// "false".
const AnnotationRebalance = "clusterparts.github.io/rebalance"

// fieldAnnotations stand for fields of a Set.
var fieldAnnotations = []string{
	AnnotationAdmitPods, AnnotationRebalance, AnnotationPoolBuffer, AnnotationPoolMin, AnnotationPoolMax,
}

func annotationPath(name string) string { return "metadata.annotations[" + name + "]" }

// refuseAnnotation refuses only a new write: a stored row stays valid.
func (r *manifestReader) refuseAnnotation(name, reason string) {
	r.nearMisses = append(r.nearMisses, manifest.Fault{Path: annotationPath(name), Reason: reason})
}

// findAnnotation returns an annotation that applies to some kinds. A ReplicaSet ignores the annotation, since it may
// have a copy of all that its Deployment has.
func (r *manifestReader) findAnnotation(name string, kinds ...string) (value string, applies bool) {
	value, isSet := r.annotations[name]
	applies = isSet && slices.Contains(kinds, r.kind)
	if isSet && !applies && r.kind != "ReplicaSet" {
		r.refuseAnnotation(name, "applies only to a "+strings.Join(kinds, " or "))
	}
	return value, applies
}

func (r *manifestReader) readRebalance(s *Set) {
	value, applies := r.findAnnotation(AnnotationRebalance, "Deployment", "StatefulSet")
	if applies && value != "true" && value != "false" {
		r.refuseAnnotation(AnnotationRebalance, `must be "true" or "false"`)
	}
	s.Rebalance = applies && value == "true"
}

func (r *manifestReader) readPool(s *Set) {
	buffer, hasBuffer := r.readPoolSize(AnnotationPoolBuffer, "pool.buffer")
	least, hasMin := r.readPoolSize(AnnotationPoolMin, "pool.min")
	most, hasMax := r.readPoolSize(AnnotationPoolMax, "pool.max")
	if hasBuffer || hasMin || hasMax {
		s.Pool = &Pool{Buffer: buffer, Min: int(least), Max: int(most)}
		s.Replicas = 0 // an API server gives each Deployment a number
	}
}

func (r *manifestReader) readPoolSize(name, field string) (_ Amount, ok bool) {
	r.pathsOfConvertedField[field] = annotationPath(name)
	value, applies := r.findAnnotation(name, "Deployment")
	if !applies {
		return 0, false
	}

	digits, isPercent := strings.CutSuffix(value, "%")
	n, err := strconv.Atoi(digits)
	switch {
	case err != nil || n < 0 || n > maxPods || isPercent && name != AnnotationPoolBuffer:
		r.refuseAnnotation(name, "must be a number of pods from 0 to 1000000; only the buffer may be a percentage")
		return 0, false
	case isPercent:
		return Percent(n), true
	}

	return Amount(n), true
}

// writeAnnotations returns the set's own annotations, and those that stand for its fields.
func (s *Set) writeAnnotations() map[string]string {
	all := s.Annotations
	if s.AdmitPods {
		all = withEntry(all, AnnotationAdmitPods, "true")
	}
	if s.Rebalance {
		all = withEntry(all, AnnotationRebalance, "true")
	}
	if s.Pool == nil {
		return all
	}

	all = withEntry(all, AnnotationPoolBuffer, s.Pool.Buffer.String())
	if s.Pool.Min != 0 {
		all[AnnotationPoolMin] = strconv.Itoa(s.Pool.Min)
	}
	if s.Pool.Max != 0 {
		all[AnnotationPoolMax] = strconv.Itoa(s.Pool.Max)
	}

	return all
}
