package workload

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// readAsThird is like commit e26a5092, whose rows of Sets have no stamp.
func readAsThird(data json.RawMessage) (Set, error) {
	s, err := FromManifest(data)
	s.Pod, s.converted = keepThirdReading(encodeTree(s.Pod)), nil
	return s, err
}

// readNewField stands for a later reader that fills in a field which no earlier reader has set.
func readNewField(data json.RawMessage) (Set, error) {
	s, err := FromManifest(data)
	if err != nil {
		return s, err
	}

	var asRead Pod
	err = json.Unmarshal(s.converted.pod, &asRead)
	asRead.Data = json.RawMessage(`"learnt"`)
	s.Pod.Data = asRead.Data
	s.converted.pod = encodeTree(asRead)
	return s, err
}

func (l *upgradeLab) putSet(read readFunc, kind, image string) []Pod {
	l.Helper()
	s, err := read(yamlToJSON(l, unreadManifest(kind, "", image)))
	l.check(nil, err)
	l.check(l.Sets.Put(l.Context(), "default/web", s))
	return l.settle()
}

// storedTemplateHash is the name that a leader of d18717c or e26a5092 gives to the row's template.
func (l *upgradeLab) storedTemplateHash() string {
	row, err := l.Sets.Get(l.Context(), "default/web")
	l.check(nil, err)
	return row.Value.templateHash()
}

func TestALaterReaderReplacesNoPodOfSets(t *testing.T) {
	scale.Gate(t)

	for _, kind := range []string{"Deployment", "StatefulSet", "DaemonSet", "Job"} {
		for name, readers := range map[string][]readFunc{
			"d18717c":  {readFirstOnly, readNewField, readMore(true), FromManifest},
			"e26a5092": {readAsThird, readNewField, readMore(true), FromManifest},
			"present":  {FromManifest, readMore(true), readNewField},
			"later":    {readMore(true), FromManifest},
		} {
			inUpgradeLab(t, kind+"/"+name, manifestPrefix, func(l *upgradeLab) {
				l.leadWith(FromManifest)
				pods := l.putSet(editAfter(readers[0], "B", "b"), kind, "web:1")
				for i, read := range readers[1:] {
					l.putSet(editAfter(read, "B", "b"), kind, "web:1")
					l.expectKept(fmt.Sprint("reader ", i+1), pods)
					if got := l.storedTemplateHash(); got != pods[0].Origin.Template {
						l.Errorf("after reader %d an earlier leader would name the template %s", i+1, got)
					}
				}

				if kind == "Job" {
					return
				}

				l.putSet(editAfter(FromManifest, "B", "c"), kind, "web:1")
				pods = l.expectReplaced("another edit", pods)
				l.putSet(editAfter(FromManifest, "B", "c"), kind, "web:2")
				pods = l.expectReplaced("another image", pods)

				l.check(l.Sets.Rollback(l.Context(), "default/web", 0))
				pods = l.expectReplaced("a rollback", pods)
				l.putSet(editAfter(readMore(true), "B", "c"), kind, "web:1")
				l.expectKept("the manifest of the rollback", pods)
			})
		}
	}
}

func TestAChangeOfTheRowVoidsItsStamp(t *testing.T) {
	inUpgradeLab(t, "", manifestPrefix, func(l *upgradeLab) {
		l.leadWith(FromManifest)
		pods := l.putSet(readNewField, "Deployment", "web:1")

		// An earlier server keeps the member that it does not know in the same way.
		l.check(l.Sets.Update(l.Context(), "default/web", func(s *Set) error { s.Pod.Data = nil; return nil }))
		pods = l.expectReplaced("an update", pods)

		l.putSet(readNewField, "Deployment", "web:1")
		if p := l.expectReplaced("the manifest again", pods)[0]; p.Data == nil {
			l.Errorf("the update has stayed: %+v", p)
		}
	})
}

// A leader that does not know a field of the row names the template without the field, and stores no written hash.
func TestATemplateThatAnEarlierLeaderNamedKeepsItsName(t *testing.T) {
	inUpgradeLab(t, "", manifestPrefix, func(l *upgradeLab) {
		l.leadWith(FromManifest)
		pods := l.putSet(readAsThird, "Deployment", "web:1")
		l.stepDown()

		s, err := readNewField(yamlToJSON(l, unreadManifest("Deployment", "", "web:1")))
		l.check(nil, err)
		keepWrittenTemplate(nil, &s)

		revision, err := RevisionOf(l.Context(), l.store, pods[0])
		l.check(nil, err)
		revision.Row = encodeTree(s)
		l.check(l.store.Put(l.Context(), pods[0].Owner, revision.Row))
		l.check(l.store.Put(l.Context(), revisionKey(pods[0].Owner, revision.Hash), encodeTree(revision)))

		l.leadWith(FromManifest)
		l.expectKept("the upgrade of the leader", pods)
	})
}

func TestALaterReaderMovesNoSinglePod(t *testing.T) {
	text := func(image string) json.RawMessage {
		return yamlToJSON(t, "{apiVersion: v1, kind: Pod, metadata: {name: p}, spec: {containers: [{name: c, image: "+
			image+"}]}}")
	}

	read := func(image string, learn func(*Pod)) Pod {
		p, _, err := PodFromManifest(text(image))
		if err != nil {
			t.Fatal(err)
		}
		learn(&p)
		p.converted = newPodConversion(text(image), p)
		p.Env = withEntry(p.Env, "B", "b")
		return p
	}

	present := read("web:1", func(*Pod) {})
	released := present
	released.converted = nil

	for name, first := range map[string]Pod{"e26a5092": released, "present": present} {
		inUpgradeLab(t, name, "", func(l *upgradeLab) {
			put := func(p Pod) uint64 {
				l.check(l.Pods.Put(l.Context(), "default/p", p))
				return l.settle()[0].Status.Placement
			}

			placement := put(first)
			for i, learn := range []func(*Pod){func(p *Pod) { p.Data = json.RawMessage("1") }, learnMore} {
				if put(read("web:1", learn)) != placement {
					l.Fatalf("reader %d has moved the pod", i)
				}
			}

			edited := present
			edited.WorkDir = "/tmp"
			for change, p := range map[string]Pod{"an edit": edited, "another image": read("web:2", learnMore)} {
				before := placement
				placement = put(p)
				if placement == before {
					l.Errorf("%s has not moved the pod", change)
				}
			}
		})
	}
}

// If a value here changes, an upgrade replaces pods. Mend the code, never the value.
func TestFrozenReadingsNeverChange(t *testing.T) {
	fields := map[string][]string{}
	for name, list := range thirdReadingFields {
		fields[name] = strings.Fields(list)
	}

	if got := shortHash(encodeTree(fields), 10); got != "5120c70b08" {
		t.Errorf("the fields of the third reading have the hash %s", got)
	}

	// A field that is renamed in Go would count as a later one.
	full := fullTemplate()
	full.Data, full.Backoff, full.DeleteOnEviction = nil, 0, false
	expectSameJSON(t, "the third reading of all fields", keepThirdReading(encodeTree(full)), full)

	p, _, err := PodFromManifest(readChartPod(t))
	if err != nil || len(diffPods(keepThirdReading(encodeTree(p)), p)) > 0 {
		t.Fatalf("the chart's pod: %v, %v", diffPods(keepThirdReading(encodeTree(p)), p), err)
	}
	if got := p.converted.hashWith(nil); got != "b1dc5f925330ced5" {
		t.Errorf("the written hash of the chart's pod is %s", got)
	}
}
