package workload

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"slices"
	"strconv"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/internal/manifest"
)

// Pods are replaced when their owner has written another template, and not when a later reader makes more of the same
// manifest. So a template has two hashes. The one of its content names it when it first appears. The one of what was
// written finds that name again.

// conversion is what FromManifest has made of a pod template, before its caller could change anything.
type conversion struct {
	template, pod []byte           // as JSON
	nearMisses    []manifest.Fault // see manifestReader.noteNearMisses
	omitsReplicas bool
	isReplicaSet  bool   // or a ReplicationController
	isForeignJob  bool   // see schema.AnnotationManagedElsewhere
	key           string // in Tables.Manifests

	labels, annotations       map[string]string // of the manifest
	jobLabels, jobAnnotations map[string]string // of a CronJob's jobTemplate
	suspendsJobs              bool              // that jobTemplate has suspend

	unread []string // the Set's Unread
	left   leftOut

	source []byte // the manifest, if the first reading makes less of it
}

func (s *Set) nearMisses() []manifest.Fault {
	if s.converted == nil {
		return nil
	}
	return s.converted.nearMisses
}

// templateHash is the hash of the template's content. Stored pods carry it, so the result for a given Set must never
// change.
func (s *Set) templateHash() string {
	p := s.Pod
	// stored: v0.2.0
	if s.Manifest != nil { // it has the name, and leaders of earlier releases should find the same hash
		p.Container = ""
	}
	template, _ := json.Marshal(struct { // Validate has encoded both
		Pod      Pod             `json:"pod"`
		Manifest json.RawMessage `json:"manifest,omitempty"`
	}{p, s.Manifest})
	return shortHash(template, 10)
}

// writtenHash is the hash of a manifest's template and of the changes made to its pod since it was read. It is "" for a
// Set that is not known to come from a manifest, whose whole content was written. The result for a given manifest must
// never change.
func (s *Set) writtenHash() string {
	if !s.isConverted() {
		return readStamp(s.Written, s.templateHash)
	}

	written := []any{s.Manifest, s.listEdits()}
	for _, c := range s.Claims { // they replace the volumes of their names
		written = append(written, c.Name)
	}
	return shortHash(encodeTree(written), 16)
}

// isConverted reports whether FromManifest has made the set in this process, and the set still has that manifest.
func (s *Set) isConverted() bool {
	return s.converted != nil && bytes.Equal(s.converted.template, s.Manifest)
}

func shortHash(data []byte, digits int) string {
	sum := sha256.Sum256(data)
	return hex.EncodeToString(sum[:])[:digits]
}

// nameTemplate returns the name of the newest stored template that has either hash, or else the name for a new one.
func nameTemplate(content, written string, stored []TemplateStatus) string {
	for _, t := range slices.Backward(stored) {
		if t.Hash == content || written != "" && t.Written == written {
			return t.Hash
		}
	}
	return content
}

// listEdits returns the members of Pod that are not as the reader left them, such as a StatefulSet's service.
func (s *Set) listEdits() map[string]string {
	return diffJSON(s.converted.pod, encodeTree(s.Pod))
}

// flattenJSON returns the values in nested objects by their paths. A list is one value.
func flattenJSON(data []byte) map[string]string {
	var members map[string]json.RawMessage
	if json.Unmarshal(data, &members) != nil || len(members) == 0 {
		return map[string]string{"": string(data)}
	}

	flat := map[string]string{}
	for name, member := range members {
		for path, value := range flattenJSON(member) {
			flat[strconv.QuoteToASCII(name)+path] = value
		}
	}

	return flat
}

// diffMembers returns the members that after has added or changed, and "" for those that it has removed.
func diffMembers(before, after map[string]string) map[string]string {
	diff := map[string]string{}
	for _, side := range []map[string]string{before, after} {
		for path := range side {
			if path != "" && before[path] != after[path] { // "" is the path of a pod without members
				diff[path] = after[path]
			}
		}
	}
	return diff
}

// recoverWrittenHashes fills in TemplateStatus.Written where a leader of a release without it has written the status.
func (c *ownerController) recoverWrittenHashes(ctx context.Context, m *managedSet) {
	m.status = m.status.clone()
	for i, t := range m.status.Templates {
		if t.Written != "" {
			continue
		}
		if r, err := readRevision(ctx, c.Store, m.owner, t.Hash); err == nil {
			// A local read fails only when the controller ends.
			if s, ok := c.rereadRevision(m, t, r); ok {
				m.status.Templates[i].Written = s.writtenHash()
			}
		}
	}
}

// rereadRevision converts the row of a revision with today's reader. It reports whether that gives the revision's
// template, which it need not if the application has changed its Owner.Set.
func (c *ownerController) rereadRevision(m *managedSet, t TemplateStatus, r Revision) (Set, bool) {
	if r.Manifest == nil {
		return Set{}, false
	}

	s, err := c.decode(m.key, r.Row)
	switch written := s.writtenHash(); {
	case err != nil || written == "":
		return Set{}, false
	case t.Written != "":
		return s, t.Written == written
	case !s.isConverted(): // the row has a stamp, which does not cover the counter of RollOn
		return s, r.Pod.Annotations[schema.AnnotationConfigChanges] == ""
	}

	return s, bytes.Equal(s.Manifest, r.Manifest) && (c.prefix == manifestPrefix || s.onlyReadsMoreThan(r.Pod))
}

// onlyReadsMoreThan reports whether the set's pod differs from an earlier one only by what the reader has learnt since.
func (s *Set) onlyReadsMoreThan(earlier Pod) bool {
	had := flattenJSON(encodeTree(s.lowerReleasedLimits(earlier)))
	edits := s.listEdits()
	first := flattenJSON(s.converted.readFirstPod())
	third := flattenJSON(encodeTree(keepThirdReading(s.converted.pod)))
	for path := range diffMembers(had, flattenJSON(encodeTree(s.Pod))) {
		if _, edited := edits[path]; edited || had[path] != "" && had[path] != first[path] && had[path] != third[path] {
			return false
		}
	}
	return true
}
