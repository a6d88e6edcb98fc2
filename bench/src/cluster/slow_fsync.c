// Runs a program with a delay before each fsync and fdatasync. Usage: slow-fsync MICROSECONDS PROGRAM [ARGUMENT...]
//
// A seccomp filter suspends these two system calls until a supervisor process lets them continue; see
// seccomp_unotify(2). LD_PRELOAD would miss etcd, because Go makes system calls without libc. The program keeps this
// process's id, and the supervisor exits with it. Requires Linux 5.5.

#define _GNU_SOURCE
#include <errno.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <pthread.h>
#include <signal.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

// The number of calls that can be delayed concurrently. Further calls queue.
enum { THREADS = 4 };

static int listener;
static useconds_t delay;

static void fail(const char *action) {
  perror(action);
  _exit(1);
}

static void *supervise(void *unused) {
  for (;;) {
    struct seccomp_notif call = {0};
    if (ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, &call) != 0) {
      if (errno == EINTR || errno == ENOENT) continue;
      fail("slow-fsync: failed to receive a system call");
    }
    usleep(delay);
    struct seccomp_notif_resp response = {.id = call.id, .flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE};
    // This fails if a signal has interrupted the call, which the program then repeats.
    ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &response);
  }
  return unused;
}

int main(int count, char **arguments) {
  if (count < 3) {
    fputs("usage: slow-fsync MICROSECONDS PROGRAM [ARGUMENT...]\n", stderr);
    return 2;
  }
  delay = (useconds_t)atoi(arguments[1]);
  struct sock_filter rules[] = {
      BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
      BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fsync, 2, 0),
      BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fdatasync, 1, 0),
      BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
      BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF),
  };
  struct sock_fprog filter = {.len = sizeof rules / sizeof rules[0], .filter = rules};
  if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) != 0) fail("slow-fsync: failed to set no_new_privs");
  listener = (int)syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, SECCOMP_FILTER_FLAG_NEW_LISTENER, &filter);
  if (listener < 0) fail("slow-fsync: failed to install the seccomp filter");

  pid_t program = getpid();
  pid_t supervisor = fork();
  if (supervisor < 0) fail("slow-fsync: failed to start the supervisor");
  if (supervisor > 0) {
    close(listener);
    execvp(arguments[2], &arguments[2]);
    fail(arguments[2]);
  }
  if (prctl(PR_SET_PDEATHSIG, SIGKILL) != 0 || getppid() != program) return 1;
  // The default timer slack would add up to 50 microseconds to each delay.
  prctl(PR_SET_TIMERSLACK, 1);
  for (int started = 1; started < THREADS; started++) {
    pthread_t thread;
    errno = pthread_create(&thread, NULL, supervise, NULL);
    if (errno != 0) fail("slow-fsync: failed to start a thread");
  }
  supervise(NULL);
}
