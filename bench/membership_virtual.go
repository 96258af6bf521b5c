package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"time"

	"github.com/clusterparts/clusterparts/bench/contender"
)

const bareMemberlist, serfAgent = "memberlist 0.6.0", "serf 0.10.4"

// Ten to 128 members in virtual time. All start at once with one seed, then events happen one at a time. All contenders
// use the timings of our LAN preset. Virtual time is the same on every machine, so most targets against memberlist are
// absolute. A peer that never converges counts as 180 s. The targets against serf allow only for random variation.
//
// A crash is a loss of power: all packets of the machine vanish, which loopback sockets cannot show.
var virtualRows = []row{
	inVirtualTime("membership", "life", 10, "one crashes, until all show it",
		"ms", bareMemberlist, "crash", ratioAtMost(1.2)),
	inVirtualTime("membership", "life", 100, "cold start: from the first Open until all see all",
		"ms", bareMemberlist, "cold", figureAtMost(3000)),
	inVirtualTime("membership", "life", 100, "one joins, until all have its attributes",
		"ms", bareMemberlist, "join", figureAtMost(600)),
	inVirtualTime("membership", "life", 100, "one changes what it says of itself, until all have it",
		"ms", bareMemberlist, "update", figureAtMost(600)),
	inVirtualTime("membership", "life", 100, "one leaves, until all show it",
		"ms", bareMemberlist, "leave", figureAtMost(1000)),
	inVirtualTime("membership", "life", 100, "one crashes, until all show it",
		"ms", bareMemberlist, "crash", figureAtMost(6000)),
	inVirtualTime("membership", "killed", 100, "one's process is killed, until all show it",
		"ms", bareMemberlist, "kill", ratioAtMost(0.2)),
	inVirtualTime("membership", "moved", 100, "the same name at a new address, until all have it",
		"ms", bareMemberlist, "move", figureAtMost(2000)),
	inVirtualTime("membership", "cut", 100, "a third was cut off for a minute, until all see all",
		"ms", bareMemberlist, "heal", figureAtMost(10_000)),
	inVirtualTime("membership", "life", 100, "heap of a member, its sockets in memory included",
		"KB", bareMemberlist, "heap", ratioAtMost(1.5)),
	inVirtualTime("membership", "life", 100, "processor that a member takes while nothing happens",
		"µs/s", bareMemberlist, "cpu", ratioAtMost(1.3)),
	inVirtualTime("membership", "life", 100, "what a member sends while nothing happens",
		"B/s", bareMemberlist, "bytes", ratioAtMost(2).asRegressionLimit()),

	inVirtualTime("membership-serf", "life", 100, "cold start: from the first Open until all see all",
		"ms", serfAgent, "cold", ratioAtMost(1.3)),
	inVirtualTime("membership-serf", "life", 100, "one joins, until all have its attributes",
		"ms", serfAgent, "join", ratioAtMost(1.2)),
	inVirtualTime("membership-serf", "life", 100, "one changes what it says of itself, until all have it",
		"ms", serfAgent, "update", ratioAtMost(1.2)),
	inVirtualTime("membership-serf", "life", 100, "one leaves, until all show it",
		"ms", serfAgent, "leave", ratioAtMost(1.2)),
	inVirtualTime("membership-serf", "life", 100, "one crashes, until all show it",
		"ms", serfAgent, "crash", ratioAtMost(1.2)),
	inVirtualTime("membership-serf", "cut", 100, "a third was cut off for a minute, until all see all",
		"ms", serfAgent, "heal", ratioAtMost(1)),

	// The experiment of the Lifeguard paper: for 2 min, the paused members repeatedly stall for 16 s and run for 100
	// ms.
	inVirtualTime("membership-paused", "paused-8", 128, "8 pause: how often a healthy one is shown as failed",
		"times", bareMemberlist, "victims", figureAtMost(0)),
	inVirtualTime("membership-paused", "paused-32", 128, "32 pause: how often a healthy one is shown as failed",
		"times", bareMemberlist, "victims", figureAtMost(0)),
}

func inVirtualTime(area, story string, members int, work, unit, peer, what string, t target) row {
	who := "memberlist"
	if peer == serfAgent {
		who = "serf"
	}

	from := func(of gossipScenario) measureFunc {
		round := 0
		return func(ctx context.Context) (float64, error) {
			figures, err := of.resultOfRound(ctx, round)
			round++
			return figures[what], err
		}
	}

	return row{area: area, work: fmt.Sprintf("%d members: %s", members, work), unit: unit, peer: peer, target: t,
		ours: from(gossipScenario{"ours", story, members}), theirs: from(gossipScenario{who, story, members})}
}

// gossipScenario identifies a scenario of embedded/gossip, a contender and a cluster size.
type gossipScenario struct {
	who, story string
	members    int
}

// gossipDone caches the completed rounds, which the rows share.
var gossipDone = map[gossipScenario][]map[string]float64{}

// resultOfRound returns the figures of the i-th round: what embedded/gossip measured, and as "real" the seconds that it
// took.
func (g gossipScenario) resultOfRound(ctx context.Context, i int) (map[string]float64, error) {
	path, err := buildProgram(ctx, "./embedded/gossip")
	if err != nil {
		return nil, err
	}

	for len(gossipDone[g]) <= i {
		dir, err := scratchDir()
		if err != nil {
			return nil, err
		}

		file, seed := filepath.Join(dir, "figures"), strconv.Itoa(len(gossipDone[g])+1)
		began := time.Now()
		if text, err := exec.CommandContext(ctx, path, g.who, g.story, file, strconv.Itoa(g.members),
			seed).CombinedOutput(); err != nil {
			return nil, fmt.Errorf("%w: %s", err, outputTail(text))
		}

		took := time.Since(began)
		text, err := os.ReadFile(file)
		if err != nil {
			return nil, err
		}

		var f contender.Figures
		if err := json.Unmarshal(text, &f); err != nil {
			return nil, err
		}

		f.Gossip["real"] = took.Seconds()
		gossipDone[g] = append(gossipDone[g], f.Gossip)
	}

	return gossipDone[g][i], nil
}
