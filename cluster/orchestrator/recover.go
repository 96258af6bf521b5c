package orchestrator

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/backup"
	"github.com/clusterparts/clusterparts/raftstore"
)

const storeIsDescribed = `The store of %s has %d keys, and its log ends at term %d, index %d.
Of several survivors, recover the one with the highest term, and then the highest index.
`

const serverIsRecovered = `%[1]s is now the only server, with %[2]d keys. The old store is kept in %[3]s.
Run "%[4]s up" here.
`

const othersMustRejoin = `The other servers were %[1]s. Run "%[2]s forget" for each one that is gone.
On each of the rest, move the subdirectory "store" away, and run "%[2]s join".
`

func defineRecoverFlags(flags *flag.FlagSet) any {
	opts := new(backup.RecoverOptions)
	flags.BoolVar(&opts.DryRun, "dry-run", false, "only describe this server's store")
	flags.BoolVar(&opts.Force, "force", false, "recover although other servers are running")
	return opts
}

func recoverServer(ctx context.Context, call *Call) error {
	s, name := call.settings, call.program.Name
	opts := *call.Flags.(*backup.RecoverOptions)

	recovered, err := backup.Recover(ctx, s.nodeConfig(), opts)
	switch {
	case errors.Is(err, raftstore.ErrDirInUse):
		return errors.New("the node is running; stop it first")
	case errors.Is(err, raftstore.ErrNoStore):
		return fmt.Errorf(`%s has no store; run this on a server, or use "%s restore"`, s.Dir, name)
	case errors.Is(err, backup.ErrServersRun):
		return fmt.Errorf("%w; stop them first. With -force there may be two clusters afterwards", err)
	case err != nil:
		return err
	case opts.DryRun:
		return call.printf(storeIsDescribed, s.Name, recovered.Keys, recovered.Term, recovered.Index)
	}

	if err := forgetJoinAttempt(s); err != nil {
		return err
	}

	text := fmt.Sprintf(serverIsRecovered, s.Name, recovered.Keys, recovered.Previous, name)
	if len(recovered.Others) > 0 {
		text += fmt.Sprintf(othersMustRejoin, strings.Join(recovered.Others, ", "), name)
	}

	return call.printf("%s", text)
}
