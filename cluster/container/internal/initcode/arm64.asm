// The init process for arm64, in the syntax of llvm-mc. See doc.go.
// [sp+16] is argc, [sp+8] a set of signals, [sp] a scratch word, and x19 the child or the path.

.equ NO_PID, 0x7fffffff
.equ SIGCHLD, 17
.equ SIG_SETMASK, 2
.equ TIOCSPGRP, 0x5410
.equ WNOHANG, 1

.equ SYS_clone, 220
.equ SYS_execve, 221
.equ SYS_exit_group, 94
.equ SYS_getpid, 172
.equ SYS_ioctl, 29
.equ SYS_kill, 129
.equ SYS_rt_sigprocmask, 135
.equ SYS_rt_sigtimedwait, 137
.equ SYS_setpgid, 154
.equ SYS_wait4, 260
.equ SYS_write, 64

	mov x0, -1
	stp xzr, x0, [sp, -16]!
	bl setMask
	ldr x0, [sp, 16]
	cmp x0, 1
	b.eq idle
	mov x0, SIGCHLD
	mov x1, 0
	mov x8, SYS_clone
	svc 0
	cbz x0, child
	mov x19, x0
	mov x0, 126
	tbnz x19, 63, exit
	adr x0, texts
	ldrb w0, [x0]
	cbz w0, await

idle:
	mov x19, NO_PID

await:
	add x0, sp, 8
	mov x1, 0
	mov x2, 0
	mov x3, 8
	mov x8, SYS_rt_sigtimedwait
	svc 0
	tbnz x0, 63, await
	cmp x0, SIGCHLD
	b.eq reap
	mov x1, x0
	mov x0, x19
	mov x8, SYS_kill
	svc 0
	b await

reap:
	mov x0, -1
	mov x1, sp
	mov x2, WNOHANG
	mov x3, 0
	mov x8, SYS_wait4
	svc 0
	cmp x0, 0
	b.le await
	cmp x0, x19
	b.ne reap
	ldrb w0, [sp, 1]
	ldr w1, [sp]
	ands w1, w1, 127
	b.eq exit
	add w0, w1, 128

exit:
	mov x8, SYS_exit_group
	svc 0

child:
	mov x8, SYS_setpgid
	svc 0
	mov x8, SYS_getpid
	svc 0
	stp x0, xzr, [sp]
	mov x0, 0
	mov x1, TIOCSPGRP
	mov x2, sp
	mov x8, SYS_ioctl
	svc 0
	bl setMask
	ldr x0, [sp, 16]
	add x1, sp, 32
	add x2, x1, x0, lsl 3
	adr x19, texts+1

try:
	mov x0, x19
	mov x8, SYS_execve
	svc 0

skip:
	ldrb w0, [x19], 1
	cbnz w0, skip
	ldrb w0, [x19]
	cbnz w0, try
	mov x0, 2
	add x1, x19, 2
	ldrb w2, [x19, 1]
	mov x8, SYS_write
	svc 0
	mov x0, 127
	b exit

setMask:
	mov x0, SIG_SETMASK
	add x1, sp, 8
	mov x2, 0
	mov x3, 8
	mov x8, SYS_rt_sigprocmask
	svc 0
	ret

texts:
