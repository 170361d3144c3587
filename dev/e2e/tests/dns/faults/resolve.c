/* Looks a name up many times as programs do: both kinds of address at once, from one socket.
 * usage: resolve NAME COUNT
 * Prints how many lookups gave an address, and how long the slowest took, in microseconds. */
#define _GNU_SOURCE
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <time.h>

int main(int argc, char **argv)
{
	struct addrinfo hints = { .ai_family = AF_UNSPEC, .ai_socktype = SOCK_STREAM };
	long count = argc == 3 ? atol(argv[2]) : 0, found = 0, slowest = 0;
	for (long i = 0; i < count; i++) {
		struct timespec start, end;
		struct addrinfo *list = NULL;
		clock_gettime(CLOCK_MONOTONIC, &start);
		found += getaddrinfo(argv[1], "80", &hints, &list) == 0 && list != NULL;
		clock_gettime(CLOCK_MONOTONIC, &end);
		if (list != NULL)
			freeaddrinfo(list);
		long took = (end.tv_sec - start.tv_sec) * 1000000 + (end.tv_nsec - start.tv_nsec) / 1000;
		if (took > slowest)
			slowest = took;
	}
	printf("%ld %ld\n", found, slowest);
	return found == count ? 0 : 1;
}
