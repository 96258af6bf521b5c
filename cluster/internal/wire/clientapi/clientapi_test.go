package clientapi

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/raftstore"
)

func describeOps(ops []raftstore.Op) (all []string) {
	verbs := map[raftstore.Kind]string{raftstore.GetKey: "get", raftstore.PutKey: "put", raftstore.DeleteKey: "delete"}
	for _, op := range ops {
		if op.Range != nil {
			all = append(all, verbs[op.Kind]+" "+op.Range.Prefix+"*")
		} else {
			all = append(all, verbs[op.Kind]+" "+op.Key)
		}
	}
	return all
}

// The Config has none of the node's methods, so a request that got past a refusal would panic.
func TestEachRequestIsAuthorizedFirst(t *testing.T) {
	ctx := t.Context()
	names := []string{"alice"}

	var asked []string
	s := &server{cfg: Config{Authorize: func(clusterID string, got []string, ops ...raftstore.Op) error {
		if clusterID != "id" || !slices.Equal(got, names) {
			t.Errorf("asked for cluster %q and names %q", clusterID, got)
		}
		asked = describeOps(ops)
		return raftstore.ErrDenied
	}}}

	wantRefusal := func(request string, err error, needs ...string) {
		t.Helper()
		if !errors.Is(err, raftstore.ErrDenied) || !slices.Equal(asked, needs) {
			t.Errorf("%s: asked for %q and returned %v; want %q", request, asked, err, needs)
		}
		asked = nil
	}

	pod := json.RawMessage(`{"cluster": "id", "pod": "default/a"}`)
	_, err := s.openLog(ctx, names, pod)
	wantRefusal("logs", err, "get /cluster/pods/default/a")

	err = s.exec(ctx, names, pod, state.ExecOptions{})
	wantRefusal("exec", err, "put /cluster/pods/default/a")

	_, err = s.dialPod(ctx, names, pod)
	wantRefusal("dial", err, "put /cluster/pods/default/a")

	for method, needs := range map[string][]string{
		"usage":        {"get /cluster/pods/x*"},
		"events":       {"get /cluster/*"},
		"drain":        {"put /cluster/nodes/x"},
		"forgetWith":   {"delete *"},
		"waitRevision": nil,
	} {
		_, err := s.call(ctx, names, fmt.Appendf(nil, `{"cluster": "id", "method": %q, "name": "x"}`, method))
		wantRefusal(method, err, needs...)
	}
}

func TestCallReturnsTheResultOfItsMethod(t *testing.T) {
	var drained string
	s := &server{cfg: Config{
		Authorize: func(string, []string, ...raftstore.Op) error { return nil },
		Events:    func() []state.Event { return []state.Event{{Message: "hello"}} },
		Drain: func(_ context.Context, name string) error {
			drained = name
			return raftstore.ErrConflict
		},
	}}

	result, err := s.call(t.Context(), nil, []byte(`{"method": "events"}`))
	if err != nil {
		t.Fatal(err)
	}

	var events []state.Event
	data, _ := io.ReadAll(result)
	if err := json.Unmarshal(data, &events); err != nil || len(events) != 1 || events[0].Message != "hello" {
		t.Errorf("events: got %s, %v", data, err)
	}

	_, err = s.call(t.Context(), nil, []byte(`{"method": "drain", "name": "n2"}`))
	if drained != "n2" || !errors.Is(err, raftstore.ErrConflict) {
		t.Errorf("drain: drained %q, error %v", drained, err)
	}

	_, err = s.call(t.Context(), nil, []byte(`{"method": "ofALaterVersion"}`))
	if !errors.Is(err, raftstore.ErrVersion) {
		t.Errorf("an unknown method: %v", err)
	}
}
