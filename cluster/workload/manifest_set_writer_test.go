package workload

import (
	"bytes"
	"slices"
	"strings"
	"testing"
)

const jobPolicyText = "completions: 5, completionMode: Indexed, backoffLimitPerIndex: 0, maxFailedIndexes: 1, successPolicy: {rules: [{succeededIndexes: '0,2-3'}]}, " +
	"podFailurePolicy: {rules: [{action: FailIndex, onExitCodes: {containerName: web, operator: NotIn, values: [3]}}]}"

func TestToManifestIsReadBack(t *testing.T) {
	for kind, spec := range map[string]string{
		"Deployment": "replicas: 0, revisionHistoryLimit: 0, progressDeadlineSeconds: 2147483647, paused: true, minReadySeconds: 2, strategy: {rollingUpdate: {maxSurge: 0}}",
		"StatefulSet": "serviceName: db, podManagementPolicy: Parallel, ordinals: {start: 3}, updateStrategy: {rollingUpdate: {partition: 2}}, " +
			"persistentVolumeClaimRetentionPolicy: {whenScaled: Delete}, " + claimTemplateText,
		"DaemonSet": "updateStrategy: {type: OnDelete}",
		"Job":       "parallelism: 0, ttlSecondsAfterFinished: 0, suspend: true, " + jobPolicyText,
		"CronJob":   "timeZone: UTC, concurrencyPolicy: Forbid, startingDeadlineSeconds: 9, failedJobsHistoryLimit: 0",
	} {
		want := convertText(t, manifestText(kind, spec, "", "image: a"))
		want.Pod.Image = "b" // so its Manifest is outdated

		data, err := ToManifest("default/web", want)
		if err != nil {
			t.Fatal(err)
		}

		got := convertText(t, string(data))
		delete(got.Pod.Labels, LabelSet)
		got.Manifest, got.Selector = want.Manifest, want.Selector // it selects by LabelSet
		expectSameJSON(t, kind, got, want)
	}
}

func TestChangeByManifestChangesOnlyWhatWasEdited(t *testing.T) {
	build := func(word string) Set {
		return Set{MinReady: 1e6, Pod: Pod{
			Command: []string{"web"},
			Args:    []string{"-v"},
			Env:     map[string]string{"A": "$(POD_IP)", word: "1"},
			Data:    []byte(`{"z":1,"a":2}`),
			Containers: []Container{
				{Name: "side", Image: word, Readiness: &Probe{Period: 1e6, Command: []string{"check"}}},
			},
		}}
	}

	before, err := ToManifest("web", build("first"))
	if err != nil {
		t.Fatal(err)
	}

	edit := func(old, text string) Set {
		s, unread, err := ChangeByManifest(build("first"), before, bytes.ReplaceAll(before, []byte(old), []byte(text)))
		if err != nil || len(unread) > 0 {
			t.Fatal(unread, err)
		}
		return s
	}

	expectSameJSON(t, "another image and variable", edit("first", "second"), build("second"))
	if p := edit(`"-v"`, `"-q"`).Pod; strings.Join(slices.Concat(p.Command, p.Args), " ") != "web -q" {
		t.Errorf("%q %q", p.Command, p.Args)
	}
}

func TestAStoredJobWithAFaultyPolicyRunsAsBefore(t *testing.T) {
	s := convertText(t, manifestText("Job", "completions: 3, backoffLimitPerIndex: 2, successPolicy: 7", "", ""))
	if s.Policy != nil || s.Retries != 6 || len(s.Unread) != 2 || len(s.nearMisses()) != 2 {
		t.Errorf("%s, %v", encodeTree(s), s.nearMisses())
	}
}
