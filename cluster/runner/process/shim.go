//go:build unix

package process

import (
	"fmt"
	"os/exec"
	"regexp"
	"slices"
	"strings"
)

// A pod's process needs a parent that outlives the node process, to learn its exit status. A library cannot run its own program
// again for that, so the parent is a shell, the shim. It leads the pod's session, and has these descriptors, which the pod has not:
//
//	3  the gate: a line lets the program start; without one it never does
//	4  to the node: the process's pid; the end of the file says that the shim has ended
//	5  the status file: "started", then the exit status
//	6  cgroup.kill of the pod's cgroup, or the null device
//	7  the lifeline, if the pod ends with the node process: the pid, then lines with the seconds that it has left to live
//
// Its variables begin with shim_, because assigning to one of the pod's would change that for the pod.

// shimScript runs $1 in the foreground, since a shell makes what it runs in the background ignore SIGINT and SIGQUIT. The traps
// keep it alive when the pod signals its own process group. The process may have left that group, so it has its own killed too.
const shimScript = `exec 8>&1 9>&2 >/dev/null 2>&1
trap : HUP INT QUIT TERM USR1 USR2 PIPE
%s
shim_main=$(exec /bin/sh -c "$@")
echo $? >&5
echo 1 >&6
kill -s KILL -- "-${shim_main:-$$}"
kill -s KILL 0`

// gateScript is the pod's process before it becomes the program. So the node can record its pid before anything has run.
const gateScript = `echo $$; exec >&8 2>&9 6>&- 7<&- 8>&- 9>&-; echo $$ >&4 && read -r shim_go <&3 && echo started >&5 && ` +
	`exec %s"$@" 3<&- 4>&- 5>&-`

// watchdogScript kills the pod when the lifeline is closed, or when its last line has run out. It kills the shim first, so that no
// exit status is recorded and the pod counts as not having run to its end. A shell cannot read with a timeout, so each line starts a
// timer and then cancels the previous one. It waits for what it kills, since the machine's init may not.
const watchdogScript = `shim_sleep=$1; shift
(
trap '' HUP INT QUIT TERM USR1 USR2 PIPE
shim_kill() { kill -s KILL $$; echo 1 >&6; kill -s KILL "$shim_main"; kill -s KILL -- "-$shim_main"; kill -s KILL 0; }
read -r shim_main || exit
shim_old=
while read -r shim_seconds; do
{ "$shim_sleep" "$shim_seconds" & trap 'kill -s KILL $!; wait; exit' ALRM; wait; shim_kill; } &
[ -z "$shim_old" ] || { kill -s ALRM "$shim_old"; wait "$shim_old"; }
shim_old=$!
done
shim_kill
) <&7 3<&- 4>&- 5>&- 7<&- 8>&- 9>&- &`

// A shell drops the variables whose names it cannot use, and resets or interprets some others.
var (
	shellVariableName = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_]*$`)
	shellOwnVariables = []string{"IFS", "OPTIND", "PPID", "PS1", "PS2", "PS4", "PWD", "OLDPWD", "LINENO", "SHELLOPTS", "BASHOPTS"}
)

// wrapInShim makes cmd start a shim for what it would have started. sleep is the program for the watchdog's timers.
func wrapInShim(cmd *exec.Cmd, withWatchdog bool, sleep string) error {
	// Variables that the shells would spoil travel under other names, and env(1) restores them. Arguments are public, so their
	// values are not among those of the shim.
	var unset, set string
	for i, entry := range cmd.Env {
		name, _, _ := strings.Cut(entry, "=")
		if !shellVariableName.MatchString(name) || slices.Contains(shellOwnVariables, name) || strings.HasPrefix(name, "shim_") {
			cmd.Env[i] = fmt.Sprintf("shim_env%d=%s", i, entry)
			unset, set = unset+fmt.Sprintf("-u shim_env%d ", i), set+fmt.Sprintf(`"$shim_env%d" `, i)
		}
	}
	if set != "" {
		if set = "/usr/bin/env " + unset + "-- " + set; strings.Contains(cmd.Path, "=") {
			return fmt.Errorf("cluster: a program with '=' in its path, %s, can only have variables that a shell passes on", cmd.Path)
		}
	}
	args := []string{"/bin/sh", "-c", fmt.Sprintf(shimScript, ""), "shim"}
	if withWatchdog {
		args = []string{"/bin/sh", "-c", fmt.Sprintf(shimScript, watchdogScript), "shim", sleep}
	}
	cmd.Path, cmd.Args = args[0], slices.Concat(args, []string{fmt.Sprintf(gateScript, set), "sh", cmd.Path}, cmd.Args[1:])
	return nil
}
