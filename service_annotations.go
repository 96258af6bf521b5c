package clusterparts

import (
	"maps"
	"net/netip"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/clusterparts/clusterparts/internal/manifest"
)

// The well-known label and annotations of a [Service].
const (
	// LabelServiceProxyName marks a service that another proxy serves, whatever the label's value.
	LabelServiceProxyName   = "service.kubernetes.io/service-proxy-name"
	AnnotationSourceRanges  = "service.beta.kubernetes.io/load-balancer-source-ranges" // prefixes, separated by commas
	AnnotationTopologyMode  = "service.kubernetes.io/topology-mode"
	AnnotationTopologyHints = "service.kubernetes.io/topology-aware-hints" // the older name of AnnotationTopologyMode

	// AnnotationOwner and AnnotationOwnerCreated encode Service.Owner and Service.OwnerCreated in JSON. Neither appears
	// in Service.Annotations.
	AnnotationOwner        = "clusterparts.github.io/owner"
	AnnotationOwnerCreated = "clusterparts.github.io/owner-created"
)

// annotationAnyFamily keeps decoding from giving a service the default policy SingleStack: see usesAnyFamily.
const annotationAnyFamily = "clusterparts.github.io/any-family"

// EffectiveSourceRanges returns SourceRanges or, if that field is empty, the prefixes in [AnnotationSourceRanges]. The
// error joins a [*FieldError] for each prefix of the annotation that cannot be parsed.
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
	s.validateOwner(f)
	if _, has := s.Annotations[annotationAnyFamily]; has {
		f.Add(annotationPath(annotationAnyFamily), "must not be among Annotations; leave FamilyPolicy empty")
	}

	mode, hasMode := s.Annotations[AnnotationTopologyMode]
	if hints, hasHints := s.Annotations[AnnotationTopologyHints]; hasMode && hasHints && mode != hints {
		f.Addf(annotationPath(AnnotationTopologyMode), "is %q, must equal %s, which is %q",
			mode, AnnotationTopologyHints, hints)
	}

	if _, has := s.Annotations[AnnotationSourceRanges]; has && len(s.SourceRanges) == 0 {
		if s.EffectiveType() != TypeLoadBalancer {
			f.Add(annotationPath(AnnotationSourceRanges), "must not be set when type is not LoadBalancer")
		}
		s.parseAnnotatedRanges(f)
	}
}

// decodeOwner moves the owner out of the annotations, which it must be free to change.
func (s *Service) decodeOwner(f *manifest.Faults) {
	if text, has := s.Annotations[AnnotationOwnerCreated]; has {
		var err error
		s.OwnerCreated, err = strconv.ParseUint(text, 10, 64)
		if err != nil {
			f.Addf(annotationPath(AnnotationOwnerCreated), "is %.40q, must be a revision", text)
		}
	}

	s.Owner = s.Annotations[AnnotationOwner]
	delete(s.Annotations, AnnotationOwner)
	delete(s.Annotations, AnnotationOwnerCreated)
	s.Annotations = nilIfEmpty(s.Annotations)
}

// usesAnyFamily reports whether the service's families are those of its pods, or of the load-balancer addresses that it
// asks for. With SingleStack, such a service would lose the addresses of the second family.
func (s *Service) usesAnyFamily() bool {
	if s.FamilyPolicy != "" || len(s.Families) > 0 || len(s.VIPs) > 0 || s.ExternalName != "" {
		return false
	}
	return len(s.Selector) > 0 || s.EffectiveType() == TypeLoadBalancer
}

// decodeAnyFamily removes annotationAnyFamily, and reports whether it applies. A policy, a family or a cluster IP in
// the manifest overrules the annotation.
func (s *Service) decodeAnyFamily() bool {
	isAnnotated := s.Annotations[annotationAnyFamily] == "true"
	delete(s.Annotations, annotationAnyFamily)
	s.Annotations = nilIfEmpty(s.Annotations)

	return isAnnotated && s.usesAnyFamily()
}

// encodeAnnotations is the reverse of decodeOwner and decodeAnyFamily. A node of an earlier version keeps annotations
// when it rewrites a service.
//
// stored: v0.2.0
func (s *Service) encodeAnnotations() map[string]string {
	all := map[string]string{}
	if s.usesAnyFamily() {
		all[annotationAnyFamily] = "true"
	}

	if s.Owner != "" {
		all[AnnotationOwner] = s.Owner
		if s.OwnerCreated != 0 {
			all[AnnotationOwnerCreated] = strconv.FormatUint(s.OwnerCreated, 10)
		}
	}

	maps.Copy(all, s.Annotations)
	return nilIfEmpty(all)
}

func (s *Service) validateOwner(f *manifest.Faults) {
	if len(s.Owner) > 1024 || !utf8.ValidString(s.Owner) {
		f.Add(annotationPath(AnnotationOwner), "must be at most 1024 bytes of UTF-8")
	}
	if s.Owner == "" && s.OwnerCreated != 0 {
		f.Add(annotationPath(AnnotationOwnerCreated), "must not be set without an owner")
	}

	for _, key := range [...]string{AnnotationOwner, AnnotationOwnerCreated} {
		if _, has := s.Annotations[key]; has {
			f.Add(annotationPath(key), "must not be among Annotations; set Owner and OwnerCreated")
		}
	}
}

func annotationPath(key string) string { return "metadata.annotations[" + key + "]" }
