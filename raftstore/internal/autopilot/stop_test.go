package autopilot

import "testing"

func TestDecideStop(t *testing.T) {
	one, two, three := []string{"a"}, []string{"a", "b"}, []string{"a", "b", "c"}

	for name, c := range map[string]struct {
		stop    Stop
		mayStop bool
	}{
		"a read replica":               {Stop{IsLearner: true, Voters: 3, Silent: three}, true},
		"a voter that is to be one":    {Stop{IsLearner: true, Votes: true, Voters: 5, Silent: three}, false},
		"a node without a log":         {Stop{}, true},
		"a standby asks":               {Stop{Voters: 3, Staying: three, HasLeader: true}, false},
		"a standby is let go":          {Stop{Voters: 3, Staying: three, HasLeader: true, LeaderAgrees: true}, true},
		"a standby during an election": {Stop{Voters: 3, Staying: three}, false},
		"a standby in an outage":       {Stop{Voters: 3, Silent: three, Standbys: one, LacksQuorum: true}, true},

		"one of three asks":              {Stop{Votes: true, Voters: 3, Staying: two, HasLeader: true}, false},
		"one of three, beside a standby": {Stop{Votes: true, Voters: 3, Staying: two, Standbys: one, HasLeader: true, LeaderAgrees: true}, true},
		"two of three, beside a standby": {Stop{Votes: true, Voters: 3, Staying: one, Standbys: one, HasLeader: true, LeaderAgrees: true}, false},
		"the last, beside a standby":     {Stop{Votes: true, Voters: 3, Standbys: one, LacksQuorum: true}, false},
		"all three ask":                  {Stop{Votes: true, Voters: 3, HasLeader: true}, false},
		"the last of three":              {Stop{Votes: true, Voters: 3}, true},
		"one of three in an outage":      {Stop{Votes: true, Voters: 3, Silent: two}, false},
		"one of three in an election":    {Stop{Votes: true, Voters: 3, Staying: two}, false},
		"all of three but a silent one":  {Stop{Votes: true, Voters: 3, Silent: one, LacksQuorum: true}, false},
		"the only one, before it leads":  {Stop{Votes: true, Voters: 1}, true},
		"the only one, beside a standby": {Stop{Votes: true, Voters: 1, Standbys: one, HasLeader: true, LeaderAgrees: true}, false},

		"one of two in an outage":  {Stop{Votes: true, Voters: 2, Silent: one, LacksQuorum: true}, false},
		"the last of two":          {Stop{Votes: true, Voters: 2}, true},
		"two of five in an outage": {Stop{Votes: true, Voters: 5, Silent: three, LacksQuorum: true}, false},
		"an election of five":      {Stop{Votes: true, Voters: 5, Staying: three, Silent: one}, false},
		"all five":                 {Stop{Votes: true, Voters: 5, HasLeader: true}, true},
		"all but two silent ones":  {Stop{Votes: true, Voters: 5, Silent: two, HasLeader: true}, false},
		"all but a standby":        {Stop{Votes: true, Voters: 5, Standbys: one, HasLeader: true}, false},
	} {
		if got := DecideStop(c.stop); got != c.mayStop {
			t.Errorf("%s: may stop: %t", name, got)
		}
	}
}

func TestHasStoppedQuorum(t *testing.T) {
	one, two := []string{"a"}, []string{"a", "b"}

	for name, c := range map[string]struct {
		stop Stop
		want bool
	}{
		"a node without a log":          {Stop{LacksQuorum: true}, false},
		"the last of two":               {Stop{Votes: true, Voters: 2, LacksQuorum: true}, true},
		"the last of three":             {Stop{Votes: true, Voters: 3, LacksQuorum: true}, true},
		"the others have yet to close":  {Stop{Votes: true, Voters: 3}, false},
		"one of three is silent":        {Stop{Votes: true, Voters: 3, Silent: one, LacksQuorum: true}, false},
		"three of five have stopped":    {Stop{Votes: true, Voters: 5, Staying: one, LacksQuorum: true}, true},
		"two of five have stopped":      {Stop{Votes: true, Voters: 5, Silent: two, LacksQuorum: true}, false},
		"a standby beside the last":     {Stop{Voters: 3, Staying: one, LacksQuorum: true}, true},
		"a standby that may be cut off": {Stop{Voters: 3, Silent: two, LacksQuorum: true}, false},
	} {
		if got := c.stop.HasStoppedQuorum(); got != c.want {
			t.Errorf("%s: %t", name, got)
		}
	}
}
