package clusterparts

import (
	"net/netip"
	"strings"

	"github.com/clusterparts/clusterparts/internal/manifest"
)

// The well-known label and annotations of a [Service].
const (
	LabelServiceProxyName   = "service.kubernetes.io/service-proxy-name"               // another proxy serves it, whatever the value
	AnnotationSourceRanges  = "service.beta.kubernetes.io/load-balancer-source-ranges" // prefixes, separated by commas
	AnnotationTopologyMode  = "service.kubernetes.io/topology-mode"
	AnnotationTopologyHints = "service.kubernetes.io/topology-aware-hints" // the older name of AnnotationTopologyMode
)

// EffectiveSourceRanges returns SourceRanges or, if that is empty, the prefixes in [AnnotationSourceRanges]. If it cannot
// parse them, the error joins a [*FieldError] for each invalid one.
func (s *Service) EffectiveSourceRanges() ([]netip.Prefix, error) {
	if len(s.SourceRanges) > 0 {
		return s.SourceRanges, nil
	}
	var f manifest.Faults
	if ranges := s.parseAnnotatedRanges(&f); len(f) == 0 {
		return ranges, nil
	}
	return nil, joinFieldErrors(f, objectName("Service", s.Key()))
}

func (s *Service) parseAnnotatedRanges(f *manifest.Faults) (ranges []netip.Prefix) {
	list := strings.TrimSpace(s.Annotations[AnnotationSourceRanges])
	if list == "" {
		return nil
	}
	for text := range strings.SplitSeq(list, ",") {
		p := decodePrefix(f, annotationPath(AnnotationSourceRanges), text)
		if p.IsValid() {
			validatePrefix(f, annotationPath(AnnotationSourceRanges), p)
		}
		ranges = append(ranges, p)
	}
	return ranges
}

func (s *Service) validateKnownAnnotations(f *manifest.Faults) {
	mode, hasMode := s.Annotations[AnnotationTopologyMode]
	if hints, hasHints := s.Annotations[AnnotationTopologyHints]; hasMode && hasHints && mode != hints {
		f.Addf(annotationPath(AnnotationTopologyMode), "is %q, must equal %s, which is %q", mode, AnnotationTopologyHints, hints)
	}
	if _, has := s.Annotations[AnnotationSourceRanges]; has && len(s.SourceRanges) == 0 {
		if s.EffectiveType() != TypeLoadBalancer {
			f.Add(annotationPath(AnnotationSourceRanges), "must not be set when type is not LoadBalancer")
		}
		s.parseAnnotatedRanges(f)
	}
}

func annotationPath(key string) string { return "metadata.annotations[" + key + "]" }
