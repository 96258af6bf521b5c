// Package initcode has the machine code of the init process that reaps a container's orphans. The code runs at any
// address. The label "texts" follows its last instruction; see initProgram in package container. The process does this:
//
//	        block all signals; if there are arguments, fork, or exit with 126
//	idle:   without arguments, or if the first byte of the texts is set, take a pid that no process has for the child
//	await:  take the next signal, and send it to the child unless it is SIGCHLD
//	reap:   wait for each process that has ended; if that is the child, exit with its code, or 128 plus its signal
//	child:  make a process group, and give it any terminal, or Ctrl-C would come twice; unblock signals
//	try:    execute each path with argv[1:]; after the last, print the message and exit with 127
//
// The sources are amd64.asm and arm64.asm. After a change, run "go generate", which needs llvm-mc.
package initcode

//go:generate go test -run TestCodeMatchesItsSource -update
