// Makes a process fail to read some files. It is preloaded, and follows the file that FAILING_READS names.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

enum { NONE, BAD_SECTOR, NO_PERMISSION };

// The layout of `Stage.fail_reads`.
static const volatile struct order {
  long kind, offset;
  char path_part[240];
} *order;

__attribute__((constructor)) static void map_order(void) {
  FILE *file = fopen(getenv("FAILING_READS"), "r");
  order = mmap(NULL, sizeof *order, PROT_READ, MAP_SHARED, fileno(file), 0);
  fclose(file);
}

static int is_ordered(long kind) { return order && order->kind == kind; }

static int matches(const char *path) { return strstr(path, (const char *)order->path_part) != NULL; }

// A negative start stands for the descriptor's own position.
static int meets_bad_sector(int descriptor, off64_t start, size_t length) {
  char link[32], path[4096] = "";
  if (!is_ordered(BAD_SECTOR)) return 0;
  snprintf(link, sizeof link, "/proc/self/fd/%d", descriptor);
  if (readlink(link, path, sizeof path - 1) < 0 || !matches(path)) return 0;
  if (start < 0) start = lseek64(descriptor, 0, SEEK_CUR);
  return start <= order->offset && order->offset - start < (off64_t)length;
}

static int fail(int error) {
  errno = error;
  return -1;
}

#define NEXT(name) ({ static __typeof__(name) *next; next ? next : (next = dlsym(RTLD_NEXT, #name)); })

ssize_t read(int descriptor, void *to, size_t length) {
  return meets_bad_sector(descriptor, -1, length) ? fail(EIO) : NEXT(read)(descriptor, to, length);
}

ssize_t pread64(int descriptor, void *to, size_t length, off64_t start) {
  return meets_bad_sector(descriptor, start, length) ? fail(EIO) : NEXT(pread64)(descriptor, to, length, start);
}

int open64(const char *path, int flags, ...) {
  va_list arguments;
  va_start(arguments, flags);
  mode_t mode = va_arg(arguments, mode_t);
  va_end(arguments);
  int is_read = (flags & O_ACCMODE) == O_RDONLY && is_ordered(NO_PERMISSION);
  return is_read && matches(path) ? fail(EACCES) : NEXT(open64)(path, flags, mode);
}
