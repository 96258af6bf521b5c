package main

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
)

// destroyDisk takes the disk of a machine without a fault, and gives up the files of the claims that were on it.
func (s *soak) destroyDisk(ctx context.Context, m *machine) error {
	// No claim arrives after the look at the disk.
	if err := m.filter(ctx, "drop", "drop"); err != nil {
		return err
	}

	for _, database := range m.findDatabases() {
		m.note("the files of " + database + " go with the disk")
		s.load.forfeit(database)
	}

	return s.emptyMachine(m, blank)
}

// findDatabases returns the databases whose files may be on the disk of a running machine.
func (m *machine) findDatabases() (found []string) {
	claims := m.Path(nodeDir + "/claims")
	transfers, _ := filepath.Glob(claims + "/.transfer-*") // the pattern is valid
	for _, database := range databases {
		if _, err := os.Stat(claims + "/default_" + claimOf(database)); err == nil || len(transfers) > 0 {
			found = append(found, database)
		}
	}

	return found
}

// emptyMachine switches a machine off, and gives it an empty disk.
func (s *soak) emptyMachine(m *machine, next standing) error {
	if err := m.cutPower(); err != nil {
		return err
	}

	m.note("the disk is replaced")
	m.standing = next
	if m.isServer {
		s.departures++
	}

	return m.ReplaceDisk()
}

// replaceLostClaims does what the owner of a database does when its disk is gone: delete the claim and the pod.
func (s *soak) replaceLostClaims(ctx context.Context) error {
	for _, database := range databases {
		if s.load.receiptsOf(database) != nil {
			continue
		}

		var lostUID string
		err := s.awaitOnAnyServer(ctx, "a new claim for "+database, func(server *machine) error {
			return s.replaceClaim(ctx, server, database, &lostUID)
		})
		if err != nil {
			return err
		}

		s.load.resume(database)
	}

	return nil
}

// replaceClaim returns nil once the database has another claim than the one that the first call has seen.
func (s *soak) replaceClaim(ctx context.Context, server *machine, database string, lostUID *string) error {
	const claimsPath = corePath + "persistentvolumeclaims"
	claims, err := s.client.list(ctx, server.Addr, claimsPath)
	if err != nil {
		return err
	}

	name := claimOf(database)
	uid := claims[name].Metadata.UID
	if *lostUID == "" {
		*lostUID = uid
	}

	switch uid {
	case "":
		return fmt.Errorf("there is no claim %s", name)
	case *lostUID:
	default:
		return nil
	}

	// A request that arrives late must not hit the new claim.
	onlyLost := fmt.Sprintf("{apiVersion: v1, kind: DeleteOptions, preconditions: {uid: %q}}", uid)
	if _, err := s.client.callAPI(ctx, server.Addr, http.MethodDelete, claimsPath+"/"+name, onlyLost); err != nil {
		return err
	}
	if _, err := s.client.callAPI(ctx, server.Addr, http.MethodDelete, corePath+"pods/"+database, ""); err != nil {
		return err
	}

	return fmt.Errorf("the lost claim %s is still there", name)
}
