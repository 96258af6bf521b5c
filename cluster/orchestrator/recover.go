package orchestrator

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/backup"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

const storeIsDescribed = `The store of %s has %d keys, and its log ends at term %d, index %d.
Of several survivors, recover the one with the highest term, and then the highest index.
`

const serverIsRecovered = `%[1]s is now the only server, with %[2]d keys. The old store is kept in %[3]s.
Run "%[4]s up" here.
`

const serverWasRecovered = `%[1]s is the only server already, so nothing has changed.
%[2]s still has the store from before the last recovery.
`

const othersMustRejoin = `The other servers were %[1]s. Run "%[2]s forget" for each one that is gone.
On each of the rest, move the subdirectory "store" away, and run "%[2]s join".
`

func defineRecoverFlags(flags *flag.FlagSet) any {
	opts := new(backup.RecoverOptions)
	flags.BoolVar(&opts.DryRun, "dry-run", false, "only describe this server's store")
	flags.BoolVar(&opts.Force, "force", false, "recover although other servers are running")
	flags.BoolVar(&opts.DropDamaged, "drop-damaged", false, "give up the writes from the first damage in the log on")
	return opts
}

func recoverServer(ctx context.Context, call *Call) error {
	s, name := call.settings, call.program.Name
	opts := *call.Flags.(*backup.RecoverOptions)

	opts.DropDamaged = opts.DropDamaged || opts.DryRun

	if !opts.DryRun && s.hasStore() && !s.has(credentialsDir) {
		if err := call.program.checkNotSetUpToJoin(s); err != nil {
			return err
		}
	}

	before, _ := os.Stat(s.path(storeDir)) // Recover reports a missing store
	recovered, err := backup.Recover(ctx, s.nodeConfig(), opts)
	switch {
	case errors.As(err, new(*wal.CorruptError)):
		return explainDamage(ctx, call)
	case errors.Is(err, raftstore.ErrDirInUse):
		return errors.New("the node is running; stop it first")
	case errors.Is(err, raftstore.ErrNoStore):
		return fmt.Errorf(`%s has no store; run this on a server, or use "%s restore"`, s.Dir, name)
	case errors.Is(err, backup.ErrServersRun):
		return fmt.Errorf("%w; stop them first. With -force there may be two clusters afterwards", err)
	case err != nil:
		return err
	case opts.DryRun:
		text := fmt.Sprintf(storeIsDescribed, s.Name, recovered.Keys, recovered.Term, recovered.Index)
		return call.printf("%s%s", describeDamage(recovered.Loss), text)
	}

	if err := forgetJoinAttempt(s); err != nil {
		return err
	}

	// A server that has left has no credentials, and would ask its former cluster for new ones.
	if !s.has(credentialsDir) {
		if err := os.RemoveAll(s.path(serversFile)); err != nil {
			return fmt.Errorf("removing the servers of the cluster that this machine has left: %w", err)
		}
	}

	if after, _ := os.Stat(s.path(storeDir)); os.SameFile(before, after) {
		return call.printf(serverWasRecovered, s.Name, recovered.Previous)
	}

	text := fmt.Sprintf(serverIsRecovered, s.Name, recovered.Keys, recovered.Previous, name)
	if len(recovered.Others) > 0 {
		text += fmt.Sprintf(othersMustRejoin, strings.Join(recovered.Others, ", "), name)
	}
	text += fmt.Sprintf(nodesAreAwaited, name)

	return call.printf("%s%s%s", describeDamage(recovered.Loss), describeExpiring(recovered.Expiring), text)
}

// explainDamage returns the error for a damaged store, with what -drop-damaged would lose.
func explainDamage(ctx context.Context, call *Call) error {
	look := backup.RecoverOptions{DryRun: true, DropDamaged: true}
	recovered, err := backup.Recover(ctx, call.settings.nodeConfig(), look)
	if err != nil {
		return fmt.Errorf(`%w; recover another server, or use "%s restore"`, err, call.program.Name)
	}

	return fmt.Errorf("%sRecover another server if there is one. To give those writes up, use -drop-damaged",
		describeDamage(recovered.Loss))
}

// describeDamage returns "" for nil.
func describeDamage(loss *raftstore.Loss) string {
	if loss == nil {
		return ""
	}

	text := fmt.Sprintf("The log is damaged: %v.\nA recovery drops at least %d entries from there on",
		&loss.Damage, loss.Entries)
	if len(loss.Keys) == 0 {
		return text + ".\n"
	}

	const most = 10
	return fmt.Sprintf("%s, with writes to at least %d keys, among them %q.\n",
		text, len(loss.Keys), loss.Keys[:min(len(loss.Keys), most)])
}
