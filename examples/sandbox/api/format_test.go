package api

import (
	"bytes"
	"encoding/json"
	"testing"
)

// Stores have rows like these, so never edit them. The rows of v0.4.0 are among the data of that release.
func TestStoredRowsOpenWhole(t *testing.T) {
	expectRoundTrip[Key](t, `{
		"name": "alice", "hash": "AQID", "quota": {"sandboxes": 10, "snapshots": 5, "rate": 20, "requests": 50}}`)

	expectRoundTrip[location](t, `{"key": "alice", "name": "work", "token": "t1"}`)

	expectRoundTrip[snapshot](t, `{
		"name": "built", "pool": "base", "sandbox": "work", "source": "id1", "created": "2027-01-01T00:00:00Z",
		"tag": "snapshots/s1:1", "image": "registry.example/snapshots/s1:1"}`)

	expectRoundTrip[record](t, `{
		"name": "work",
		"spec": {
			"pool": "base", "snapshot": "built", "ttl": 300, "allow": ["*"], "deny": ["192.0.2.0/24"],
			"visits": {"allPorts": true, "token": "t2", "host": "localhost:${PORT}", "https": [8443], "wakeFor": 300},
			"env": {"A": "1"}, "labels": {"b": "2"}, "sleep": true
		},
		"pool": "base", "pod": "sandboxes/base-1", "id": "id1", "token": "t1",
		"created": "2027-01-01T00:00:00Z", "started": "2027-01-01T01:00:00Z", "expires": "2027-01-01T01:05:00Z",
		"ports": [3000], "network": {"allow": ["*"], "deny": ["198.51.100.0/24"]}, "oldKind": true}`)

	expectRoundTrip[record](t, `{
		"name": "work", "spec": {"pool": "base", "ttl": 300}, "pool": "base", "pod": "sandboxes/base-1", "id": "id1",
		"created": "2027-01-01T00:00:00Z", "sealed": true}`)
}

func expectRoundTrip[Row any](t *testing.T, stored string) {
	t.Helper()

	var want bytes.Buffer
	if err := json.Compact(&want, []byte(stored)); err != nil {
		t.Fatal(err)
	}

	var row Row
	if err := json.Unmarshal(want.Bytes(), &row); err != nil {
		t.Fatalf("reading a %T: %v", row, err)
	}

	if got, err := json.Marshal(row); !bytes.Equal(got, want.Bytes()) {
		t.Errorf("a %T is written back as %s, %v; want %s", row, got, err, &want)
	}
}
