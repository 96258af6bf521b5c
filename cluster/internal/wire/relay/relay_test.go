package relay

import (
	"encoding/json"
	"errors"
	"fmt"
	"testing"

	"github.com/clusterparts/clusterparts/raftstore"
)

func TestOverloadArrivesAsItself(t *testing.T) {
	for _, sent := range []error{raftstore.ErrOverloaded, raftstore.ErrNoLeader} {
		line, err := json.Marshal(describeEnd(fmt.Errorf("draining: %w", sent)))
		if err != nil {
			t.Fatal(err)
		}

		var received frame
		if err := json.Unmarshal(line, &received); err != nil {
			t.Fatal(err)
		}

		if got := errors.Unwrap(received.knownError()); !errors.Is(got, sent) || !errors.Is(sent, got) {
			t.Errorf("%v arrives as %v", sent, got)
		}
		if got := kinds.Find(received.Kind); !errors.Is(got, raftstore.ErrNoLeader) {
			t.Errorf("%v arrives as %v at a client that knows only the kinds", sent, got)
		}
	}
}
