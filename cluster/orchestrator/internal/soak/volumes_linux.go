package main

import "context"

var volumeSteps = []stepKind{
	{"drain", 2, onAnyServerWith((*soak).composeDrain)},
	{"uncordon", 1, onAnyServerWith((*soak).composeUncordon)},
	{"leave -move-data", 3, atTimesWhenGreen(leaveWith("leave -move-data"))},
	{"volume move", 5, (*soak).moveClaim},
	{"volume cancel", 1, onAnyServerWith((*soak).composeCancel)},
	{"volume backup", 2, (*soak).backUpClaim},
}

// onAnyServerWith is onAnyServer for a command with random arguments.
func onAnyServerWith(compose func(*soak) string) stepFunc {
	return func(s *soak, ctx context.Context) (string, error) { return onAnyServer(compose(s))(s, ctx) }
}

func (s *soak) pickDatabase() string { return databases[s.random.IntN(len(databases))] }

func (s *soak) composeDrain() string {
	flag := []string{"", "-move-data "}[s.random.IntN(2)]
	return "drain " + flag + s.pick(isPresent).Name
}

func (s *soak) composeUncordon() string { return "uncordon " + s.pick(isPresent).Name }

func (s *soak) composeCancel() string { return "volume cancel " + claimOf(s.pickDatabase()) }

// moveClaim often interrupts the command early. The move goes on, and so meets the faults of the next steps.
func (s *soak) moveClaim(ctx context.Context) (string, error) {
	command := "volume move " + claimOf(s.pickDatabase())
	if s.random.IntN(2) == 0 {
		command += " " + s.pick(isPresent).Name
	}

	if s.random.IntN(3) > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, s.failover/5)
		defer cancel()
	}

	return onAnyServer(command)(s, ctx)
}

// backUpClaim also tries to restore the backup over files that were acknowledged.
func (s *soak) backUpClaim(ctx context.Context) (string, error) {
	server, database := s.pick(isRunningServer), s.pickDatabase()
	if server == nil {
		return skipped, nil
	}

	arguments := claimOf(database) + " claim.tar.gz"
	outcome, _, err := server.attempt(ctx, "volume backup -live "+arguments)
	if outcome != done || len(s.load.receiptsOf(database)) == 0 {
		return outcome, err
	}

	_, err = server.expectRefusal(ctx, "volume restore "+arguments)
	return done, err
}

// cancelMoves ends the moves that are under way. A move may wait for a node that has gone.
func (s *soak) cancelMoves(ctx context.Context) error {
	for _, database := range databases {
		if _, err := s.askAnyServer(ctx, "volume cancel "+claimOf(database)); err != nil {
			return err
		}
	}

	return nil
}
