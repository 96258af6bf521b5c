package autopilot

import (
	"testing"
	"time"
)

func TestDecideStop(t *testing.T) {
	const s = time.Second
	standby := []string{"green"}

	for name, c := range map[string]struct {
		stop Stop
		want Verdict
	}{
		"a read replica":         {Stop{IsLearner: true, Voters: 3, Members: 4}, MayStop},
		"a node without a log":   {Stop{}, MayStop},
		"a standby asks":         {Stop{Voters: 3, Members: 4, Staying: 3}, KeepWaiting},
		"a standby is let go":    {Stop{Voters: 3, Members: 4, Staying: 3, LeaderAgrees: true}, MayStop},
		"a standby in an outage": {Stop{Voters: 3, Members: 5, Standbys: standby, LacksQuorum: true, Leaderless: 2 * s}, MayStop},
		"a standby is ignored":   {Stop{Voters: 3, Members: 4, Staying: 3, Unchanged: 31 * s}, MayStop},

		"one of three, beside a silent standby": {Stop{Votes: true, Voters: 3, Members: 4, Staying: 2, Standbys: standby, SilentStandbys: 1, LeaderAgrees: true}, MayStop},
		"two of three, beside a silent standby": {Stop{Votes: true, Voters: 3, Members: 4, Staying: 1, Standbys: standby, SilentStandbys: 1, LeaderAgrees: true}, KeepWaiting},
		"all, beside a dead standby":            {Stop{Votes: true, Voters: 3, Members: 4, LeaderAgrees: true}, MayStop},
		"the last, beside a dead standby":       {Stop{Votes: true, Voters: 3, Members: 4, LacksQuorum: true, Leaderless: 2 * s}, MayStop},
		"the last of three":                     {Stop{Votes: true, Voters: 3, Members: 3, Leaderless: s}, MayStop},
		"beside a broken standby":               {Stop{Votes: true, Voters: 3, Members: 4, Staying: 2, Standbys: standby, Unchanged: 31 * s}, NoSuccessor},

		"an outage, with a deadline":    {Stop{Votes: true, Voters: 5, Members: 6, Standbys: standby, SilentStandbys: 1, HasDeadline: true, LacksQuorum: true, Stopping: time.Hour, Unchanged: time.Hour, Leaderless: time.Hour}, KeepWaiting},
		"an outage, without a deadline": {Stop{Votes: true, Voters: 3, Members: 4, Standbys: standby, SilentStandbys: 1, LacksQuorum: true, Stopping: 59 * s, Unchanged: 59 * s, Leaderless: 59 * s}, KeepWaiting},
		"an outage that lasts":          {Stop{Votes: true, Voters: 3, Members: 4, Standbys: standby, SilentStandbys: 1, LacksQuorum: true, Stopping: 61 * s, Unchanged: 61 * s, Leaderless: 61 * s}, NoSuccessor},
		"an outage between zones":       {Stop{Votes: true, Voters: 3, Members: 6, Yielding: 1, Standbys: standby, LacksQuorum: true, Stopping: 20 * s, Leaderless: 30 * s}, KeepWaiting},
		"late in an outage":             {Stop{Votes: true, Voters: 3, Members: 4, Yielding: 1, Standbys: standby, SilentStandbys: 1, LacksQuorum: true, Leaderless: 25 * s}, KeepWaiting},
		"late in an even split":         {Stop{Votes: true, Voters: 4, Members: 5, Yielding: 2, Standbys: standby, LacksQuorum: true, Leaderless: 25 * s}, KeepWaiting},

		"a lost quorum, beside a standby": {Stop{Votes: true, Voters: 3, Members: 4, Yielding: 1, Standbys: standby, LacksQuorum: true, Leaderless: 25 * s}, NoQuorum},
		"restarted in an outage":          {Stop{Votes: true, Voters: 3, Members: 4, Yielding: 1, HasUnknownLearner: true, LacksQuorum: true, Leaderless: 5 * s}, NoQuorum},
		"one of two in an outage":         {Stop{Votes: true, Voters: 2, Members: 2, Yielding: 1, Missed: 1, LacksQuorum: true, Leaderless: 5 * s}, NoQuorum},
		"the last of two":                 {Stop{Votes: true, Voters: 2, Members: 2, Yielding: 1, Stopped: 1, LacksQuorum: true, Leaderless: 2 * s}, MayStop},
		"a lost quorum of five":           {Stop{Votes: true, Voters: 5, Members: 5, Yielding: 1, Staying: 1, LacksQuorum: true, Leaderless: 5 * s}, NoQuorum},
		"an election of five":             {Stop{Votes: true, Voters: 5, Members: 5, Yielding: 1, Staying: 3, Leaderless: 20 * s, Unchanged: 20 * s}, KeepWaiting},
		"an election that never ends":     {Stop{Votes: true, Voters: 5, Members: 5, Yielding: 1, Staying: 3, Leaderless: 31 * s, Unchanged: 31 * s}, NoQuorum},

		"all five shrink first":          {Stop{Votes: true, Voters: 5, Members: 5, Yielding: 5, Stopping: 3 * s}, KeepWaiting},
		"the last three of five":         {Stop{Votes: true, Voters: 5, Members: 5, Yielding: 3, Stopping: 2 * s}, MayStop},
		"before the others can respond":  {Stop{Votes: true, Voters: 5, Members: 5, Yielding: 3, Stopping: s}, KeepWaiting},
		"two of five have just vanished": {Stop{Votes: true, Voters: 5, Members: 5, Yielding: 3, Missed: 2, Stopping: 29 * s, Unchanged: 29 * s}, KeepWaiting},
		"and do not return":              {Stop{Votes: true, Voters: 5, Members: 5, Yielding: 3, Missed: 2, Stopping: 31 * s, Unchanged: 31 * s}, MayStop},
		"two of five stay":               {Stop{Votes: true, Voters: 5, Members: 5, Yielding: 1, Staying: 2, HasDeadline: true, Stopping: time.Hour, Unchanged: time.Hour}, KeepWaiting},
		"and there is no deadline":       {Stop{Votes: true, Voters: 5, Members: 5, Yielding: 1, Staying: 2, Stopping: 61 * s, Unchanged: 61 * s}, VoteNeeded},

		"closed":                          {Stop{IsClosed: true, Votes: true, Voters: 3, Members: 3}, MayStop},
		"closed, but a standby is needed": {Stop{IsClosed: true, Votes: true, Voters: 3, Members: 4, Standbys: standby}, KeepWaiting},
	} {
		if got := TimingFor(s/2, 0).DecideStop(c.stop); got != c.want {
			t.Errorf("%s: got the verdict %d, want %d", name, got, c.want)
		}
	}
}
