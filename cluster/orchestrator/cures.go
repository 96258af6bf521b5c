package orchestrator

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/raftstore"
)

// addCure adds the commands that bring a node back to the error with which the node has ended. No cure deletes a file,
// and none touches the directories of claims.
func (p *program) addCure(s *settings, err error) error {
	if err == nil {
		return nil
	}

	joinedAs, unreadable := cluster.DirName(s.Dir)
	isAboutName := slices.ContainsFunc(listFieldErrors(err), func(fault *clusterparts.FieldError) bool {
		return fault.Path == "Name"
	})

	switch {
	case isAboutName && joinedAs != "" && joinedAs != s.Name:
		return fmt.Errorf(`name: is %q, and the node has joined as %q; correct the setting. To rename the node, `+
			`start it under its old name, run "%s leave" and "%[3]s uninstall", and join again`,
			s.Name, joinedAs, p.Name)
	case errors.Is(err, raftstore.ErrRolledBack):
		return fmt.Errorf("%w. If the other servers have a majority, run:%s\n  %s join SERVER",
			err, listMoves(s, storeDir), p.Name)
	case errors.Is(err, raftstore.ErrRemoved):
		return fmt.Errorf("%w. To join again, %s", err, p.describeRejoin(s))
	case hasDamagedSecretsKey(s):
		return fmt.Errorf("%w. Put your copy of the file back. Or, if other servers are running, run:%s\n  %s up -existing",
			err, listMoves(s, secretsKeyFile), p.Name)
	case isDamage(unreadable):
		return fmt.Errorf("%w. Put a copy of the file back. Or, if the cluster has a majority without this node, %s",
			err, p.describeRejoin(s))
	}

	return err
}

func hasDamagedSecretsKey(s *settings) bool {
	info, err := os.Stat(s.path(secretsKeyFile))
	return err == nil && info.Size() != secretsKeyBytes
}

// isDamage tells a file with bad content from a file that cannot be read, or that a later version has written.
func isDamage(err error) bool {
	return err != nil && !errors.As(err, new(*fs.PathError)) && !errors.Is(err, raftstore.ErrVersion)
}

// describeRejoin returns the end of a sentence, and the commands with which a node joins as a new one.
func (p *program) describeRejoin(s *settings) string {
	token := "token server"
	if role, _ := cluster.DirRole(s.Dir); role == cluster.WorkerRole {
		token = "token worker -name " + s.Name
	}

	return fmt.Sprintf("get a TOKEN from \"%s %s\" on a server, and run here:%s\n  %s=TOKEN %[1]s join SERVER",
		p.Name, token, listMoves(s, storeDir, credentialsDir, workerDir), p.tokenVariable())
}

// listMoves returns a command for each of the entries that the node's directory has. Each command begins a new line.
func listMoves(s *settings, entries ...string) string {
	var commands strings.Builder
	for _, entry := range entries {
		if s.has(entry) {
			fmt.Fprintf(&commands, "\n  mv %s %s.old", quoteForShell(s.path(entry)), entry)
		}
	}

	return commands.String()
}
