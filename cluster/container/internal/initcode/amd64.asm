// The init process for amd64, in the syntax of llvm-mc. See doc.go.
// [rbp] is argc, [r12] a set of signals, [rsp] a scratch word, and ebx the child.

.intel_syntax noprefix

.equ NO_PID, 0x7fffffff
.equ SIGCHLD, 17
.equ SIG_SETMASK, 2
.equ TIOCSPGRP, 0x5410
.equ WNOHANG, 1

.equ SYS_clone, 56
.equ SYS_execve, 59
.equ SYS_exit_group, 231
.equ SYS_getpid, 39
.equ SYS_ioctl, 16
.equ SYS_kill, 62
.equ SYS_rt_sigprocmask, 14
.equ SYS_rt_sigtimedwait, 128
.equ SYS_setpgid, 109
.equ SYS_wait4, 61
.equ SYS_write, 1

	mov rbp, rsp
	push -1
	mov r12, rsp
	push 0
	call setMask
	cmp dword ptr [rbp], 1
	je idle
	mov edi, SIGCHLD
	xor esi, esi
	mov eax, SYS_clone
	syscall
	mov ebx, eax
	test eax, eax
	jz child
	mov edi, 126
	js exit
	cmp byte ptr [rip+texts], 0
	je await

idle:
	mov ebx, NO_PID

await:
	mov rdi, r12
	xor esi, esi
	xor edx, edx
	mov r10d, 8
	mov eax, SYS_rt_sigtimedwait
	syscall
	test eax, eax
	js await
	cmp eax, SIGCHLD
	je reap
	mov edi, ebx
	mov esi, eax
	mov eax, SYS_kill
	syscall
	jmp await

reap:
	mov edi, -1
	mov rsi, rsp
	mov edx, WNOHANG
	xor r10d, r10d
	mov eax, SYS_wait4
	syscall
	test eax, eax
	jle await
	cmp eax, ebx
	jne reap
	movzx edi, byte ptr [rsp+1]
	pop rax
	and eax, 127
	jz exit
	lea edi, [rax+128]

exit:
	mov eax, SYS_exit_group
	syscall

child:
	xor edi, edi
	mov eax, SYS_setpgid
	syscall
	mov eax, SYS_getpid
	syscall
	mov [rsp], eax
	mov esi, TIOCSPGRP
	mov rdx, rsp
	mov eax, SYS_ioctl
	syscall
	not qword ptr [r12]
	call setMask
	mov rax, [rbp]
	lea rsi, [rbp+16]
	lea rdx, [rsi+8*rax]
	lea rdi, [rip+texts+1]

try:
	mov eax, SYS_execve
	syscall

skip:
	inc rdi
	cmp byte ptr [rdi-1], 0
	jne skip
	cmp byte ptr [rdi], 0
	jne try
	movzx edx, byte ptr [rdi+1]
	lea rsi, [rdi+2]
	mov edi, 2
	mov eax, SYS_write
	syscall
	mov edi, 127
	jmp exit

setMask:
	mov edi, SIG_SETMASK
	mov rsi, r12
	xor edx, edx
	mov r10d, 8
	mov eax, SYS_rt_sigprocmask
	syscall
	ret

texts:
