/* The compiled kernels as data (gpu/cuda.h). */
	.section .rodata
	.globl gw_gpu_image, gw_gpu_image_bytes
	.type gw_gpu_image, @object
	.type gw_gpu_image_bytes, @object
	.balign 16
gw_gpu_image:
	.incbin "gpu/kernels.fatbin"
gw_gpu_image_end:
	.size gw_gpu_image, gw_gpu_image_end - gw_gpu_image
	.balign 8
gw_gpu_image_bytes:
	.quad gw_gpu_image_end - gw_gpu_image
	.size gw_gpu_image_bytes, 8
	.globl gw_gpu_image_cuda
	.type gw_gpu_image_cuda, @object
gw_gpu_image_cuda:
	.long GW_NVCC_VERSION
	.size gw_gpu_image_cuda, 4
	.section .note.GNU-stack, "", @progbits
