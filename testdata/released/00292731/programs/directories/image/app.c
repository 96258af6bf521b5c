// The only file of the test image, for linux/amd64. It links no library, so that it is small and all ours.
//
// It prints "started" and adds a line to /data/starts. With the argument "exit" it then exits, and with "wait" it waits for
// a signal. Otherwise it serves the container's files on port 8080. It is installed as sleep, which a sandbox runs.

enum { READ = 0, WRITE = 1, OPEN = 2, CLOSE = 3, PAUSE = 34, SOCKET = 41, ACCEPT = 43, BIND = 49, LISTEN = 50, EXIT = 60 };
enum { READ_ONLY = 0, APPEND_OR_CREATE = 02101, INET = 2, STREAM = 1 };

static char buffer[65536];

static long call(long number, long a, long b, long c) {
	long result;
	__asm__ volatile("syscall" : "=a"(result) : "a"(number), "D"(a), "S"(b), "d"(c) : "rcx", "r11", "memory");
	return result;
}

#define PRINT(fd, text) call(WRITE, fd, (long)text, sizeof text - 1)

static void answer(long client) {
	long size = call(READ, client, (long)buffer, sizeof buffer);
	long end = sizeof "GET";
	while (end < size - 1 && buffer[end] != ' ')
		end++;
	buffer[end] = 0;

	long file = call(OPEN, (long)buffer + sizeof "GET", READ_ONLY, 0);
	if (file < 0) {
		PRINT(client, "HTTP/1.0 404 Not Found\r\n\r\n");
		return;
	}

	size = call(READ, file, (long)buffer, sizeof buffer);
	call(CLOSE, file, 0, 0);
	PRINT(client, "HTTP/1.0 200 OK\r\n\r\n");
	call(WRITE, client, (long)buffer, size);
}

void run(long *stack) {
	PRINT(1, "started\n");
	PRINT(call(OPEN, (long)"/data/starts", APPEND_OR_CREATE, 0644), "started\n");

	long argc = stack[0];
	char mode = argc > 1 ? *(char *)stack[2] : 0;
	if (mode == 'w')
		call(PAUSE, 0, 0, 0);
	if (mode == 'e')
		call(EXIT, 0, 0, 0);

	static const unsigned char address[16] = {INET, 0, 8080 >> 8, 8080 & 255};
	long listener = call(SOCKET, INET, STREAM, 0);
	if (call(BIND, listener, (long)address, sizeof address) < 0 || call(LISTEN, listener, 16, 0) < 0)
		call(EXIT, 1, 0, 0);

	for (;;) {
		long client = call(ACCEPT, listener, 0, 0);
		answer(client);
		call(CLOSE, client, 0, 0);
	}
}

__asm__(".globl _start\n_start: mov %rsp, %rdi\ncall run");
