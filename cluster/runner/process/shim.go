//go:build unix

package process

import (
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"sync"
)

// A pod's process needs a parent that outlives the node process, to learn its exit status. A library cannot run its own
// program again for that, so the parent is a shell, the shim. It leads the pod's session, and has these descriptors,
// which the pod has not:
//
//	3  the gate: a line lets the program start; without one it never does
//	4  to the node: the process's pid; the end of the file says that the shim has ended
//	5  the status file: "started", then the exit status
//	6  cgroup.kill of the pod's cgroup, or the null device
//	7  the lifeline, if the pod ends with the node process: the pid, then lines with the seconds that it has left
//
// The pod's variables travel through it under other names, since a shell drops some, changes others, and obeys yet
// others.

// shimScript runs $1 in the foreground, since a shell makes what it runs in the background ignore SIGINT and SIGQUIT.
// The traps keep it alive when the pod signals its own process group. The process may have left that group, so it has
// its own killed too.
const shimScript = `exec 8>&1 9>&2 >/dev/null 2>&1
trap : HUP INT QUIT TERM USR1 USR2 PIPE
%s
shim_main=$(exec /bin/sh -c "$@")
echo $? >&5
echo 1 >&6
kill -s KILL -- "-${shim_main:-$$}"
kill -s KILL 0`

// gateScript is the pod's process before it becomes the program. So the node can record its pid before anything has
// run.
const gateScript = `echo $$; exec >&8 2>&9 6>&- 7<&- 8>&- 9>&-; echo $$ >&4 && read -r shim_go <&3 && echo started >&5 && ` +
	`%s "$@" 3<&- 4>&- 5>&-`

// watchdogScript kills the pod when the lifeline is closed, or when its last line has run out. It kills the shim first,
// so that no exit status is recorded and the pod counts as not having run to its end. A shell cannot read with a
// timeout, so each line starts a timer and then cancels the previous one. It waits for what it kills, since the
// machine's init may not.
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

const envProgram = "/usr/bin/env"

// envExpands reports whether env(1) can take values from its own environment, as those of GNU and FreeBSD can.
var envExpands = sync.OnceValue(func() bool {
	cmd := exec.Command(envProgram, "-S", "-i -- ${shim_env0}", envProgram)
	cmd.Env = []string{"shim_env0=a=b c"}
	out, err := cmd.Output()
	return err == nil && string(out) == "a=b c\n"
})

// restoreByEnv returns the shell's command that runs its further words with exactly these variables. Their values are
// in no process's arguments, which are public.
func restoreByEnv(entries []string) string {
	var command strings.Builder
	command.WriteString("exec " + envProgram + " -S '-i --")
	for i := range entries {
		fmt.Fprintf(&command, " ${shim_env%d}", i)
	}
	return command.String() + "'"
}

// shellOwnVariables are those that some shell does not let a script set, or sets again when it runs a program.
const shellOwnVariables = " IFS OPTIND PPID PS1 PS2 PS4 PWD OLDPWD LINENO SHLVL _ SHELLOPTS UID EUID FUNCNEST "

// restoreByShell is restoreByEnv without a further program, where the variables allow that. The shell gets them when it
// has nothing else left to do. What it could not pass on is for a moment among the arguments of env.
func restoreByShell(entries []string) (command string, needsEnv bool) {
	const first, rest = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz_", "0123456789"
	var exported, unset, passed strings.Builder
	for i, entry := range entries {
		name, _, _ := strings.Cut(entry, "=")
		if name != "" && strings.Trim(name, first+rest) == "" && !strings.Contains(rest, name[:1]) &&
			!strings.Contains(shellOwnVariables, " "+name+" ") && !strings.HasPrefix(name, "shim_") &&
			!strings.HasPrefix(name, "BASH") {
			fmt.Fprintf(&exported, `unset %s && export "$shim_env%d" && unset shim_env%[2]d && `, name, i)
		} else {
			fmt.Fprintf(&unset, " -u shim_env%d", i)
			fmt.Fprintf(&passed, ` "$shim_env%d"`, i)
		}
	}

	if passed.Len() == 0 {
		return exported.String() + "exec", false
	}

	return exported.String() + "exec " + envProgram + unset.String() + " --" + passed.String(), true
}

// wrapInShim makes cmd start a shim for what it would have started. sleep is the program for the watchdog's timers.
func wrapInShim(cmd *exec.Cmd, withWatchdog bool, sleep string, envExpands func() bool) error {
	run, needsEnv := restoreByShell(cmd.Env)
	switch {
	case needsEnv && strings.Contains(cmd.Path, "="): // env would take it for a variable
		return errors.New("cluster: a program with '=' in its path can only have variables that a shell passes on")
	case needsEnv && cmd.SysProcAttr.Chroot == "" && envExpands():
		cmd.Env = append([]string{"PWD=" + cmd.Dir}, cmd.Env...) // as a shell sets it; a later entry wins
		run = restoreByEnv(cmd.Env)
	}

	for i, entry := range cmd.Env {
		cmd.Env[i] = fmt.Sprintf("shim_env%d=%s", i, entry)
	}

	args := []string{"/bin/sh", "-c", fmt.Sprintf(shimScript, ""), "shim"}
	if withWatchdog {
		args = []string{"/bin/sh", "-c", fmt.Sprintf(shimScript, watchdogScript), "shim", sleep}
	}

	cmd.Path, cmd.Args = args[0], slices.Concat(args, []string{fmt.Sprintf(gateScript, run), "sh", cmd.Path},
		cmd.Args[1:])
	return nil
}
