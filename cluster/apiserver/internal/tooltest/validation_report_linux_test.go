package tooltest

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// The ways in which an answer can differ from kube-apiserver's.
const (
	wronglyAccepted = "wrongly-accepted" // of the objects that Kubernetes refuses
	wronglyRefused  = "wrongly-refused"  // of those that it accepts
	otherTypes      = "other-types"      // of those that both refuse: the status code or the types of cause
	otherFields     = "other-fields"     // of those that both refuse with the same types of cause
	otherObject     = "other-object"     // of those that both accept, on a bare server
)

type measure struct{ verb, outcome string }

// report counts and prints the differences of one mode.
type report struct {
	t           *testing.T
	mode        string
	isOfVersion func(line string) bool

	compared, different, ofVersion map[measure]int
}

func newReport(t *testing.T, mode string) *report {
	isOfVersion := readPatterns(t, "testdata/version-differences").MatchString
	return &report{t, mode, isOfVersion, map[measure]int{}, map[measure]int{}, map[measure]int{}}
}

// readPatterns joins the regular expressions in a file's lines, but for comments.
func readPatterns(t *testing.T, file string) *regexp.Regexp {
	listed, err := os.ReadFile(file)
	must(t, err)

	patterns := regexp.MustCompile(`(?m)^[^#\n].*`).FindAllString(string(listed), -1)
	return regexp.MustCompile(strings.Join(patterns, "|"))
}

func (r *report) compare(from *seed, tr trial, got, want answer) {
	if !want.isVerdict() || got.Code == 0 { // the refusal of a seed counts once, as a creation
		return
	}

	// The next status of these kinds must follow from the last one, which a full server's controllers have written.
	if r.mode == "full" && tr.verb == "status" && (from.kind.Kind == "Job" || from.kind.Kind == "StatefulSet") {
		return
	}

	count := func(outcome string, differs bool) {
		var details []string
		if differs {
			details = append(details, fmt.Sprintf("here %v; Kubernetes %v", got, want))
		}
		r.count(from, tr, outcome, details)
	}

	if want.isAccepted() {
		count(wronglyRefused, !got.isAccepted())
		if got.isAccepted() && r.mode == "bare" {
			r.count(from, tr, otherObject, r.compareObjects(got, want))
		}
		return
	}

	count(wronglyAccepted, got.isAccepted())
	if got.isAccepted() {
		return
	}

	hasSameTypes := got.Code == want.Code && slices.Equal(got.causeTypes(), want.causeTypes())
	count(otherTypes, !hasSameTypes)
	if hasSameTypes {
		count(otherFields, !slices.Equal(got.Causes, want.Causes))
	}
}

// count notes one comparison, and prints the first of its differences that the versions do not explain.
func (r *report) count(from *seed, tr trial, outcome string, differences []string) {
	m := measure{tr.verb, outcome}
	r.compared[m]++

	for _, detail := range differences {
		line := fmt.Sprintf("%s %s %s %s %s (%s) in %s: %s",
			r.mode, tr.verb, outcome, from.kind.Kind, tr.shape, tr.name, from.source, detail)
		if !r.isOfVersion(line) {
			r.different[m]++
			fmt.Fprintln(r.t.Output(), line)
			return
		}
	}

	if len(differences) > 0 {
		r.ofVersion[m]++
	}
}

// isChosenByServer matches the fields whose values differ between two runs of one server. They must only be present.
var isChosenByServer = regexp.MustCompile(
	`(\.clusterIP|\.clusterIPs\.\d|[nN]odePort|controller-uid|TransitionTime|\.timeAdded|credential-id\.0)$`).MatchString

func (r *report) compareObjects(got, want answer) (differences []string) {
	ours := r.fieldsOf(got)
	theirs := r.fieldsOf(want)
	for path := range labels.Merge(ours, theirs) {
		if ours[path] != theirs[path] && (ours[path] == "" || theirs[path] == "" || !isChosenByServer(path)) {
			differences = append(differences, fmt.Sprintf("%s is %.80s; in Kubernetes %.80s",
				path, cmp.Or(ours[path], "missing"), cmp.Or(theirs[path], "missing")))
		}
	}

	slices.Sort(differences)
	return differences
}

func (r *report) fieldsOf(a answer) map[string]string {
	o, err := kube.Decode(a.Object)
	must(r.t, err)

	for _, member := range serverMetadata {
		kube.SetField(o, nil, "metadata", member)
	}

	values := map[string]string{}
	addFields(values, "", o.Object)

	// For a client, null and an empty list are the same as a field that is left out.
	maps.DeleteFunc(values, func(_, value string) bool { return value == "<nil>" || value == "[]interface {}{}" })
	return values
}

// checkRates prints each rate, and fails if one of the verdicts or of the types of cause is 1 % or more.
func (r *report) checkRates() {
	for verb := range strings.SplitSeq(*verbs, ",") {
		for _, outcome := range []string{wronglyAccepted, wronglyRefused, otherTypes, otherFields, otherObject} {
			m := measure{verb, outcome}
			if r.compared[m] == 0 {
				continue
			}

			percent := 100 * float64(r.different[m]) / float64(r.compared[m])
			line := fmt.Sprintf("rate: %s %s %s: %d of %d, %.2f %%; %d more by version",
				r.mode, verb, outcome, r.different[m], r.compared[m], percent, r.ofVersion[m])
			if percent >= 1 && outcome != otherFields && outcome != otherObject {
				r.t.Error(line, "(too many)")
			} else {
				r.t.Log(line)
			}
		}
	}
}
