package workload

import (
	"bytes"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/internal/manifest"
)

// A row of Sets or Pods holds what a reader has made of a manifest. Such a row has a stamp with the hash of what was
// written. When the row is put again with the same hash, the row keeps its pod, whatever the reader has learnt since.
// Keeping the pod, and not only the pods' name for the template, also satisfies a leader that knows only the content.
//
// A stamp also has the hash of the content. So any change of the row makes the stamp void, even if the change comes
// from a program that only copies the stamp.

func makeStamp(written, content string) string { return written + "-" + content }

// readStamp returns the hash of what was written, or "" if the stamp is absent or void.
func readStamp(stamp string, hashContent func() string) string {
	written, content, _ := strings.Cut(stamp, "-")
	if written == "" || content != hashContent() {
		return ""
	}
	return written
}

// keepWrittenTemplate prepares a row of Sets that is being put. stored and s may be nil.
func keepWrittenTemplate(stored, s *Set) {
	if s == nil || !s.isConverted() {
		return
	}

	written := s.writtenHash()
	switch {
	case stored == nil:
	case stored.Written == "":
		keepReleasedReading(stored, s)
		keepReleasedLimits(stored, s)
	case stored.writtenHash() == written:
		s.Pod = stored.Pod
	}

	keepStoredClaims(stored, s)
	s.Written = makeStamp(written, s.templateHash())
}

// podConversion is what PodFromManifest has made of a manifest, before its caller could change anything.
type podConversion struct {
	manifest []byte
	pod      []byte // the JSON of keepWrittenPart
}

func newPodConversion(data json.RawMessage, p Pod) *podConversion {
	return &podConversion{manifest: slices.Clone(data), pod: encodeTree(keepWrittenPart(p))}
}

// keepWrittenPart returns the part of a pod whose change moves the pod.
func keepWrittenPart(p Pod) Pod {
	p.Namespace = ""
	p.Name = ""
	p.Owner = ""
	p.Labels = nil
	p.Annotations = nil
	p.Adoptable = false
	p.SurvivesSet = false
	p.Expires, p.Protected, p.SaveAtExpiry = time.Time{}, false, false
	p.Origin = Origin{}
	p.Status = PodStatus{}
	return p
}

func (p *Pod) contentHash() string { return shortHash(encodeTree(keepWrittenPart(*p)), 10) }

// hashWith is Set.writtenHash for a single pod. The result for a given manifest must never change.
func (c *podConversion) hashWith(edits map[string]string) string {
	var doc map[string]any
	manifest.Decode(c.manifest, &doc) // it has been read
	canonicalizeTemplate(doc["spec"], "spec")

	// Variables and guards may come from labels and annotations, and a pod with a UID is read as an export.
	meta := pickFields(doc["metadata"], "labels", "annotations", "uid")
	return shortHash(encodeTree([]any{meta, doc["spec"], edits}), 16)
}

// keepWrittenPod prepares a row of Pods that is being put, and returns the hash of what was written. The hash is "" if
// the pod does not come from PodFromManifest. stored may be nil.
func keepWrittenPod(stored, p *Pod) (written string) {
	read := p.converted
	if read == nil {
		return ""
	}

	edits := diffJSON(read.pod, encodeTree(keepWrittenPart(*p)))
	written = read.hashWith(edits)
	if stored == nil || stored.Status.Node == "" {
		return written
	}

	stamp := stored.Status.Written
	if readStamp(stamp, stored.contentHash) == written || stamp == "" && isReleasedPod(stored, read, edits) {
		kept := *stored
		kept.Labels = p.Labels
		kept.Annotations = p.Annotations
		kept.Owner = p.Owner
		kept.Adoptable = p.Adoptable
		kept.SurvivesSet = p.SurvivesSet
		kept.Expires, kept.Protected, kept.SaveAtExpiry = p.Expires, p.Protected, p.SaveAtExpiry
		*p = kept
	}

	return written
}

// diffJSON is diffMembers for two encoded objects.
func diffJSON(before, after []byte) map[string]string {
	if bytes.Equal(before, after) {
		return map[string]string{}
	}
	return diffMembers(flattenJSON(before), flattenJSON(after))
}

func diffPods(before, after Pod) map[string]string {
	return diffJSON(encodeTree(before), encodeTree(after))
}
