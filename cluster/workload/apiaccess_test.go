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
		{Volume: "v", Path: "t", Audience: "vault", Lifetime: 10 * time.Minute}, {Volume: "v", Path: "b", Bundle: "roots", Optional: true},
	}}
	expectSameJSON(t, "read", s.Pod.API, want)
	expectSameJSON(t, "unread", listUnread(t, Runtime{Containers: true, Tokens: true}, text), "")
	expectSameJSON(t, "without tokens", len(strings.Fields(listUnread(t, withContainers, text))), 4)

	p := s.Pod
	p.Name = "p"
	p, _, err := PodFromManifest(PodToManifest(p))
	if expectSameJSON(t, "exported", p.API, want); err != nil {
		t.Fatal(err)
	}
	p.API.Files[0].Path, p.API.Files[1].Volume = "../t", "other"
	expectSameJSON(t, "faults", listFaultPaths(p.Validate()), []string{"api.files[0].path", "api.files[1].volume"})

	stored := s
	stored.Pod.API = APIAccess{}
	if keepSecondReading(&stored, &s); s.templateHash() != stored.templateHash() {
		t.Error("the same manifest replaces the pods that an earlier version has stored")
	}
}
