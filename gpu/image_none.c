/* A build without nvcc has no kernels: no driver takes this image. */
#include "gpu/cuda.h"

const unsigned char gw_gpu_image[64] = {0};
const size_t gw_gpu_image_bytes = 0;
const int gw_gpu_image_cuda = 0;
