package workload

import (
	"strings"
	"testing"
	"time"
)

func TestAPIAccessIsReadAndExported(t *testing.T) {
	text := manifestText("Deployment", "", `serviceAccountName: a, automountServiceAccountToken: true, volumes: [{name: v, projected: {sources: [
	  {serviceAccountToken: {path: t, audience: vault, expirationSeconds: 600}}, {clusterTrustBundle: {path: b, name: roots, optional: true}}]}}]`, "image: web")
	s := convertText(t, text)
	want := APIAccess{MountToken: new(true), Files: []APIFile{
		{Volume: "v", Path: "t", Audience: "vault", Lifetime: 10 * time.Minute},
		{Volume: "v", Path: "b", Bundle: "roots", Optional: true},
	}}
	expectSameJSON(t, "read", s.Pod.API, want)
	expectSameJSON(t, "unread", listUnread(t, Runtime{Containers: true, Tokens: true}, text), "")
	expectSameJSON(t, "without tokens", len(strings.Fields(listUnread(t, withContainers, text))), 4)

	p := s.Pod
	p.Name = "p"
	p, _, err := PodFromManifest(PodToManifest(p))
	expectSameJSON(t, "exported", p.API, want)
	if err != nil {
		t.Fatal(err)
	}
	p.API.Files[0].Path, p.API.Files[1].Volume = "../t", "other"
	expectSameJSON(t, "faults", listFaultPaths(p.Validate()), []string{"api.files[0].path", "api.files[1].volume"})

	stored := s
	stored.Pod.API = APIAccess{}
	keepSecondReading(&stored, &s)
	if s.templateHash() != stored.templateHash() {
		t.Error("the same manifest replaces the pods that an earlier version has stored")
	}
}

// Earlier releases have stored such rows.
func TestAFaultyTokenSourceRefusesOnlyAWrite(t *testing.T) {
	for field, source := range map[string]string{
		"expirationSeconds": "{path: t, expirationSeconds: 60}",
		"path":              "{path: /t}",
	} {
		volumes := "volumes: [{name: v, projected: {sources: [{serviceAccountToken: " + source +
			"}, {configMap: {name: c}}]}}]"

		s, err := FromManifest(yamlToJSON(t,
			manifestText("Deployment", "", "initContainers: [{name: i, image: i}], "+volumes, "image: web")))
		if err != nil || len(s.Pod.Init) != 1 || len(s.Pod.Volumes) != 1 || s.Pod.API.Files != nil {
			t.Errorf("%s is read as %s, %v", source, encodeTree(s.Pod), err)
		}

		faults := s.nearMisses()
		if len(faults) != 1 || !strings.HasSuffix(faults[0].Path, "sources[0].serviceAccountToken."+field) {
			t.Errorf("%s has the faults %v", source, faults)
		}
	}
}
