package orchestrator

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func senderOf(command ...string) commandSender {
	return commandSender{backupSettings{Command: command}, claimBackup}
}

func TestBackupCommandGetsItsFileAsOneArgument(t *testing.T) {
	const file, script = "/a b;$(exit)", `printf '<%s>' "$BACKUP_KIND" "$@"; exit 3`

	for want, args := range map[string][]string{
		"<claim><" + file + "><to>":  {"{}", "to"},
		"<claim><x{}><" + file + ">": {"x{}"},
	} {
		err := senderOf(append([]string{"sh", "-c", script, "sh"}, args...)...).Send(t.Context(), file)
		if err == nil || !strings.Contains(err.Error(), `exit status 3; its output ends with "`+want) {
			t.Errorf("%q gives %v; want %s", args, err, want)
		}
	}
}

func TestBackupCommandIsBounded(t *testing.T) {
	scale.Gate(t)

	err := senderOf("sh", "-c", "printf %0999999d 7; exit 1").Send(t.Context(), "/file")
	if err == nil || len(err.Error()) > 2*maxSendOutput || !strings.Contains(err.Error(), "007") {
		t.Errorf("a flood gives %.1000v", err)
	}

	slow := senderOf("sh", "-c", "sleep 600")
	slow.CommandTimeout = duration(time.Millisecond)
	if err := slow.Send(t.Context(), "/file"); err == nil || !strings.Contains(err.Error(), "has not ended in 1ms") {
		t.Errorf("a command that hangs gives %v", err)
	}
}

func TestBackupCommandLeavesNoProcess(t *testing.T) {
	scale.Gate(t)

	// The pipe ends when no process has it any more.
	path := filepath.Join(t.TempDir(), "pipe")
	if err := syscall.Mkfifo(path, 0o600); err != nil {
		t.Fatal(err)
	}

	pipe, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer pipe.Close()

	if err := senderOf("sh", "-c", `exec 3>"$0"; sleep 600 & echo started >&3`).Send(t.Context(), path); err != nil {
		t.Fatal(err)
	}

	pipe.SetReadDeadline(time.Now().Add(time.Minute))
	if text, err := io.ReadAll(pipe); err != nil || len(text) == 0 {
		t.Errorf("the child has written %q, and has not ended: %v", text, err)
	}
}
