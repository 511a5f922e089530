import { Client } from "./client.js";
import type { ClientOptions, Login, Tls } from "./types.js";
export interface DevStoreOptions {
    regions?: 1 | 3;
    binary?: string;
    port?: number;
    masterKey?: boolean;
    login?: boolean;
}
export declare class DevStore {
    readonly endpoints: Record<string, string[]>;
    tls?: Tls;
    admin?: {
        user: string;
        password: string;
    };
    private constructor();
    static start(options?: DevStoreOptions): Promise<DevStore>;
    close(): Promise<void>;
    client(region?: string, options?: ClientOptions): Client;
    addUser(name: string, ...permissions: string[]): Promise<Login>;
    fireTimers(withinMs: number, options?: {
        stream?: string;
    }): Promise<void>;
    cut(region: string): Promise<void>;
    heal(): Promise<void>;
    kill(region: string): Promise<void>;
    restart(region: string): Promise<void>;
    remove(region: string): Promise<void>;
    seal(region: string): Promise<void>;
}
