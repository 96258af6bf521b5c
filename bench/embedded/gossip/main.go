// Gossip runs the membership scenarios in virtual time on an in-memory network, with ours, plain memberlist or serf,
// and measures the time to converge.
package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"runtime/debug"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/bench/contender"
	"github.com/clusterparts/clusterparts/internal/memnet"
)

var openers = map[string]opener{"ours": openOurs, "memberlist": openMemberlist, "serf": openSerf}

func main() {
	if len(os.Args) != 6 || openers[os.Args[1]] == nil || scenarios[os.Args[2]] == nil {
		fmt.Fprintln(os.Stderr,
			"usage: gossip ours|memberlist|serf life|killed|moved|cut|paused-8|paused-32 FILE MEMBERS SEED")
		os.Exit(2)
	}

	args := os.Args
	os.Args = os.Args[:1] // the rest is not for the testing package
	every := func(string, string) (bool, error) { return true, nil }

	// A synctest bubble needs a test around it.
	testing.Main(every, []testing.InternalTest{{Name: "story", F: func(t *testing.T) {
		if err := run(t, openers[args[1]], scenarios[args[2]], args[3], args[4], args[5]); err != nil {
			t.Fatal(err)
		}
	}}}, nil, nil)
}

// run runs a scenario in virtual time, writes its figures to a file and exits the process: memberlist's probes outlive
// it, and a synctest bubble would wait for them.
func run(t *testing.T, open opener, tell func(*scenario, int), file, members, seed string) error {
	n, err1 := strconv.Atoi(members)
	chance, err2 := strconv.ParseUint(seed, 10, 64)
	if err := errors.Join(err1, err2); err != nil {
		return err
	}

	synctest.Test(t, func(t *testing.T) {
		link := memnet.Link{Latency: 200 * time.Microsecond, Jitter: 600 * time.Microsecond}
		s := &scenario{
			t: t, open: open, net: memnet.New(memnet.Config{Seed: chance, Link: link}),
			hosts: map[string]*host{}, members: map[string]member{}, figures: map[string]float64{},
		}
		debug.SetGCPercent(400) // a third of the time
		tell(s, n)

		text, err := json.Marshal(contender.Figures{Gossip: s.figures})
		if err == nil {
			err = os.WriteFile(file, text, 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}

		os.Exit(0)
	})

	return nil
}

// member is a cluster member of any contender.
type member interface {
	aliveCount() int                  // live members in its view, including itself
	hasValue(name, value string) bool // whether it has seen the named member advertise value
	advertise(value string) error     // publish a value as metadata
	leave() error                     // leave gracefully and stop
	shutDown()                        // stop without notifying the others
}

// opener starts a member that advertises value. If failed is not nil, it is called for each member that this one
// declares failed.
type opener func(h *host, name string, seeds []string, value string, failed func(name string)) (member, error)
