/* Preloaded into a node to move its clocks. Each offset is the size of a file, so that a test can
 * change it atomically while the node runs.
 *
 *   CLOCK_OFFSET_FILE   hours added to the wall clock alone, as in a clock step
 *   CLOCK_BEHIND_FILE   seconds taken from the wall clock alone
 *   CLOCK_ELAPSED_FILE  seconds added to the wall clock and the monotonic clock, as if time passed
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <linux/futex.h>
#include <stdarg.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static long offset(const char *variable) {
  const char *path = getenv(variable);
  struct stat file;
  return path && stat(path, &file) == 0 ? file.st_size : 0;
}

int clock_gettime(clockid_t clock, struct timespec *time) {
  int result = syscall(SYS_clock_gettime, clock, time);
  if (result != 0 || (clock != CLOCK_REALTIME && clock != CLOCK_MONOTONIC)) return result;
  time->tv_sec += offset("CLOCK_ELAPSED_FILE");
  if (clock == CLOCK_REALTIME) time->tv_sec += offset("CLOCK_OFFSET_FILE") * 3600;
  if (clock == CLOCK_REALTIME) time->tv_sec -= offset("CLOCK_BEHIND_FILE");
  return 0;
}

/* Rust's timed waits pass an absolute monotonic deadline to the kernel, whose clock has not moved. */
long syscall(long number, ...) {
  static long (*next)(long, ...);
  if (!next) next = dlsym(RTLD_NEXT, "syscall");
  long argument[6];
  va_list list;
  va_start(list, number);
  for (int i = 0; i < 6; i++) argument[i] = va_arg(list, long);
  va_end(list);
  struct timespec deadline;
  if (number == SYS_futex && ((int)argument[1] & FUTEX_CMD_MASK) == FUTEX_WAIT_BITSET && argument[3]) {
    deadline = *(struct timespec *)argument[3];
    deadline.tv_sec -= offset("CLOCK_ELAPSED_FILE");
    if (deadline.tv_sec < 0) deadline.tv_sec = 0;
    argument[3] = (long)&deadline;
  }
  return next(number, argument[0], argument[1], argument[2], argument[3], argument[4], argument[5]);
}
